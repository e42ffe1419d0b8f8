//! CLUSTER STANDBY, the command behind `nuthatch standby`.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use nuthatch_cluster::standby::frame::SEEDS_MAX;
use nuthatch_cluster::standby::history;
use nuthatch_cluster::standby::pair::{Pair, Role, cluster_key};
use nuthatch_cluster::topology::{Property, Rejected, Seeds, property};
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::slot::Slot;

use super::words::{is, text};
use super::{Call, Refusal};
use crate::admin::SYNTAX_ERROR;
use crate::ops::standby::status::{Progress, check_login, confirm, is_writable};
use crate::ops::standby::unix_ms;
use crate::sys::clock;
use crate::telemetry::escape::Escaped;

const ADDRESS_MAX: usize = 300;

/// `STATUS` describes this node. `SET pair [seeds]` commits the next role, and `SET pair HISTORY id` the last one of a
/// switchover. `CHECK seeds` tries a link's login.
pub(super) async fn run(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    let args = call.args;
    match (args.at(2), args.len()) {
        (action, 3) if is(action, "status") => reply.verbatim("txt", status(call).await.as_bytes()),
        (action, 4 | 5) if is(action, "set") => {
            set(call, &text(args.at(3)), args.get(4).map(text), None).await?;
            reply.ok();
        }
        (action, 6) if is(action, "set") && is(args.at(4), "history") => {
            let inherited = text(args.at(5)).parse().map_err(|_| "ERR Invalid history ID")?;
            set(call, &text(args.at(3)), None, Some(inherited)).await?;
            reply.ok();
        }
        (action, 4) if is(action, "check") => {
            let seeds = text(args.at(3));
            let (is_tls, addresses) = parse_seeds(&seeds)?;
            let checked = check_login(call.node, is_tls, &addresses).await;
            checked.map_err(|error| format!("ERR Cannot link to {}", Escaped::new(error)))?;
            reply.ok();
        }
        _ => return Err(SYNTAX_ERROR.to_owned()),
    }
    Ok(())
}

/// Whether they use TLS, and at least one address.
fn parse_seeds(seeds: &str) -> Result<(bool, Vec<&str>), Refusal> {
    let is_address = |word: &&str| {
        word.len() < ADDRESS_MAX
            && word.bytes().all(|byte| byte.is_ascii_graphic())
            && word
                .rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    let (transport, rest) = seeds.split_once(' ').unwrap_or_default();
    let addresses = Vec::from_iter(rest.splitn(SEEDS_MAX + 1, ' '));
    if ["tcp", "tls"].contains(&transport) && addresses.iter().all(is_address) {
        return Ok((transport == "tls", addresses));
    }
    Err(format!("ERR Invalid seeds: expected tcp or tls, then 1 to {} words of host:port", SEEDS_MAX + 1))
}

async fn set(
    call: &Call<'_>,
    pair: &str,
    seeds: Option<String>,
    inherited: Option<u64>,
) -> Result<(), Refusal> {
    let pair = Pair::parse(pair).ok_or("ERR Invalid standby role")?;
    let seeds = seeds.as_deref().map(parse_seeds).transpose()?;
    let seeds = seeds.map(|(is_tls, addresses)| Seeds::new(is_tls, &addresses));
    let mut changes = vec![Property::Pair(pair).into()];
    let topology = call.handle.topology();
    // The history depends on the role before, which this node may not have seen yet.
    if pair.role.is_writable() && pair.revision != topology.pair().revision.wrapping_add(1) {
        return Err(Rejected::PairChanged.to_string());
    }
    let id = inherited.map_or_else(clock::seed, Ok).map_err(|error| format!("ERR {error}"))?;
    changes.extend(history::change(&topology, &pair, id));
    if seeds.is_some() || pair.role == Role::None {
        changes.push(Property::StandbySeeds(seeds).into());
    }
    call.handle.commit(changes).await.map(drop).map_err(|error| error.to_string())
}

async fn status(call: &Call<'_>) -> String {
    let (node, view) = (call.node, call.handle.view());
    let (pair, progress) = (view.topology.pair(), Progress::read(node, &view));
    let lag = progress.lag_ms(&pair).filter(|_| pair.role == Role::Standby);
    // A switchover or promotion must not count on checkpoints that a failover could take back.
    let is_confirmed = lag.is_some() && confirm(node, &view).await;
    let links = node.effects.standby.links.lock().clone();
    let seeds = property::standby_seeds(&view.topology)
        .map(|(is_tls, addresses)| Seeds::new(is_tls, &addresses).to_string());
    let fields: [(&str, &dyn Display); 20] = [
        ("pair", &pair),
        ("cluster_key", &cluster_key(view.topology.origin())),
        ("history", &history::id(&view.topology)),
        ("seeds", &seeds.unwrap_or_default()),
        ("time", &unix_ms()),
        ("writable", &u8::from(is_writable(node, &view))),
        ("senders", &node.effects.standby.senders.load(Ordering::Relaxed)),
        ("slots", &ranges(&progress.served)),
        ("incomplete", &ranges(&progress.incomplete)),
        ("lost", &ranges(&links.lost)),
        ("copied", &progress.copied),
        ("lag_ms", &lag.unwrap_or(0)),
        ("confirmed", &u8::from(is_confirmed)),
        ("oldest", &progress.oldest.filter(|_| is_confirmed).unwrap_or(0)),
        ("demotion", &progress.demotion),
        ("caught_up", &ranges(if is_confirmed { &progress.caught_up } else { &[] })),
        ("links_up", &links.up),
        ("links_down", &links.down),
        ("behind_bytes", &links.behind),
        ("error", &links.error.as_deref().unwrap_or_default()),
    ];
    fields.map(|(name, value)| format!("{name}:{}\r\n", Escaped::new(value))).concat()
}

fn ranges(slots: &[Slot]) -> String {
    let runs = slots.chunk_by(|slot, next| slot.index() + 1 == next.index());
    Vec::from_iter(runs.map(|run| format!("{}-{}", run[0], run[run.len() - 1]))).join(" ")
}
