//! CONFIG GET, SET and REWRITE.
//!
//! Options, their kinds and their checks live in `config`; here requests become questions to it, and its errors replies. A
//! CONFIG SET of several options is all or nothing. What the nodes of a cluster have in common is held by the metadata group: it
//! is set there, apart from the node's own options, and shown as it stands there.

use nuthatch_acl::DEFAULT_USER;
use nuthatch_config::{Config, SetError, Settings, option};
use nuthatch_proto::resp::ReplyWriter;

use super::acl::edit;
use super::cluster::{Change, settings};
use super::{Call, SYNTAX_ERROR, text};
use crate::clients::users::files::Update;
use crate::cluster::control::MetadataHandle;
use crate::cluster::control::settings::{cluster_announce, cluster_rules, member_options};
use crate::cluster::metadata::announce::InvalidAnnounce;
use crate::ops::append_log;
use crate::ops::cluster_options;
use crate::state::Node;
use crate::state::deferral::Flow;
use crate::sys::limits;
use crate::telemetry::log;
use crate::transport::credentials::AuthOptions;
use crate::transport::tls;

pub(super) fn get(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let patterns: Vec<_> = call.args.skip(2).iter().collect();
    let found = call.node.config.get(&patterns);
    let topology = call.node.cluster.as_ref().map(MetadataHandle::topology);
    reply.map(found.len());
    for (name, value) in found {
        let agreed =
            topology.as_ref().and_then(|topology| cluster_options::agreed(call.node, topology, &name));
        reply.bulk(name.as_bytes());
        reply.bulk(agreed.unwrap_or(value).as_bytes());
    }
}

pub(super) fn set(call: Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let words = call.args.skip(2);
    if !words.len().is_multiple_of(2) {
        reply.error(SYNTAX_ERROR);
        return Flow::Done;
    }
    let (names, values) = (words.iter().step_by(2), words.iter().skip(1).step_by(2));
    if let Some((name, _)) = names.zip(values).find(|(_, value)| str::from_utf8(value).is_err()) {
        let name = text(name);
        reply.error(&format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - the value is not UTF-8"
        ));
        return Flow::Done;
    }
    let texts: Vec<_> = words.iter().map(text).collect();
    let pairs: Vec<_> = texts.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    // The entry node then completes what needs the metadata group (`shared`).
    let is_shared = call.session.client.forwarded.is_some();
    if call.node.in_cluster() && pairs.iter().any(|(name, _)| Config::common_name(name).is_some()) {
        if !(is_shared && call.session.executing) {
            return super::defer_change(Change::ConfigSet, call.session);
        }
        match settings::changes(call.args) {
            Ok(_) => reply.ok(),
            Err(error) => reply.error(&error.to_string()),
        }
        return Flow::Done;
    }
    if !is_shared
        && changes_requirepass(&call.node.config.settings(), &pairs)
        && call.node.users.is_agreed(DEFAULT_USER)
    {
        return edit::defer(edit::Command::RequirePass, call.session);
    }
    let permission = call.node.config.settings().protected_configs;
    let protected = permission.is_given_to(call.session.client.addr.ip());
    // Setting a TLS option to its current value reloads the files, as in Redis.
    let tls_option =
        pairs.iter().map(|(name, _)| name.as_str()).find(|name| name.to_lowercase().starts_with("tls-"));
    let set = |()| {
        call.node.config.set(&pairs, protected, |old, new| prepare(call.node, &pairs, old, new, tls_option))
    };
    match call.node.config.check_memory_fit(&pairs).and_then(set) {
        Ok(()) => {
            apply(call.node);
            let is_set =
                |option: &&str| pairs.iter().any(|(name, _)| Config::canonical_name(name) == Some(option));
            call.node.config.without_effect().into_iter().filter(is_set).for_each(log::no_effect);
            reply.ok();
        }
        Err(SetError::Unknown { name }) => {
            // As it came, also if it is no text.
            let sent = words.iter().step_by(2).find(|word| text(word) == name).unwrap_or(name.as_bytes());
            let error = b"ERR Unknown option or number of arguments for CONFIG SET - '";
            reply.error_bytes(&[error, sent, b"'"].concat());
        }
        Err(error) => reply.error(&error.to_string()),
    }
    Flow::Done
}

fn changes_requirepass(settings: &Settings, pairs: &[(String, String)]) -> bool {
    let current = settings.requirepass.as_deref().unwrap_or_default();
    pairs
        .iter()
        .any(|(name, value)| name.eq_ignore_ascii_case(option!("requirepass").name) && value != current)
}

/// Does what the system may refuse.
pub(super) fn prepare(
    node: &Node,
    pairs: &[(String, String)],
    old: &Settings,
    new: &Settings,
    tls_option: Option<&str>,
) -> Result<(), SetError> {
    if new.maxclients != old.maxclients {
        let refused = |reason| SetError::Refused { name: "maxclients".to_owned(), reason };
        limits::check_clients(new).map_err(refused)?;
    }
    let announce = cluster_announce(new);
    if node.in_cluster() && announce != cluster_announce(old) {
        let refused = |error: InvalidAnnounce| SetError::Refused {
            name: "cluster-announce-ip".to_owned(),
            reason: error.to_string(),
        };
        announce.check().map_err(refused)?;
    }
    let refused = |name: &str, reason| SetError::Refused { name: name.to_owned(), reason };
    node.effects.disk.check_change(old, new).map_err(|shared| {
        refused(shared.option, format!("cannot use {:?}: {}", shared.path, shared.source))
    })?;
    let auth = node.in_cluster().then(|| AuthOptions::new(new)).transpose();
    let auth = auth.map_err(|error| refused("cluster-secret", error.to_string()))?;
    let load = |name| {
        tls::Context::load(&new.tls)
            .map_err(|error| refused(name, format!("Unable to update TLS configuration: {error}")))
    };
    let certificates = tls_option.map(load).transpose()?;
    if (new.port, new.tls.port, &new.bind) != (old.port, old.tls.port, &old.bind) {
        node.listening.move_to(old, new)?;
    }
    // Nothing may fail from here on.
    let is_set = |(name, value): &(String, String)| {
        Config::canonical_name(name) == Some(option!("value-compression").name)
            && value.eq_ignore_ascii_case("yes")
    };
    if pairs.iter().any(is_set) {
        // Before other threads see a lower limit that comes with it, for which they would evict.
        node.engine.set_compression(true);
    }
    if let Some(context) = certificates {
        node.tls.install(context);
    }
    if let Some((cluster, auth)) = node.cluster.as_ref().zip(auth) {
        cluster.shared.peers.credentials.set_options(auth);
    }
    Ok(())
}

/// Tells those who keep a copy of a setting.
pub(super) fn apply(node: &Node) {
    let settings = node.config.settings();
    log::set_level(settings.loglevel);
    log::set_format(settings.log_format);
    log::hide_user_data(settings.hides_user_data);
    node.clients.configure(&settings);
    node.effects.tracking.set_max_keys(settings.tracking_max_keys);
    node.users.configure(&node.config);
    append_log::reconfigure(node);
    node.engine.tune(settings.tuning);
    settings.apply_memory_rules(&node.engine);
    node.engine.set_idempotency_window(settings.idempotency_window());
    node.engine.tune_modules(settings.modules());
    node.update_history_time();
    node.freeing.control.configure(&node.config);
    node.freeing.wake();
    node.pubsub.set_classes(settings.notice_classes);
    if let Some(cluster) = &node.cluster {
        cluster.shared.members.announce.change(cluster_announce(&settings));
        cluster.shared.views.set_options(member_options(&node.config));
        cluster.shared.set_rules(cluster_rules(&settings));
    }
}

pub(super) fn rewrite(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let agreed = cluster_options::for_rewrite(call.node);
    match call
        .node
        .users
        .save(Update::Rewrite, &call.node.config, |users| call.node.config.rewrite(users, &agreed))
    {
        Ok(()) => {
            tracing::info!("CONFIG REWRITE executed with success.");
            reply.ok();
        }
        Err(error) => reply.error(&error.to_string()),
    }
}
