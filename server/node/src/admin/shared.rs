//! Stores what CONFIG SET, SCRIPT LOAD and SCRIPT FLUSH have changed through a proxy port.
//!
//! The members run such a command first, so they check it and write its reply. The entry node then commits the result, unless the
//! metadata has it already. Every member [follows](follow) the metadata, which also settles the order of concurrent changes.

pub(crate) mod follow;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use nuthatch_cluster::topology::{Property, ScriptRecords, Topology, TopologyChange, property};
use nuthatch_config::{Config, option};
use nuthatch_proto::command_table::{CommandSpec, Handler, NodeCommand, ScriptCommand};
use nuthatch_proto::resp::Args;

use super::acl::edit;
use super::text;
use crate::clients::users::Definition;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::propose::ProposeError;
use crate::state::Node;

#[inline]
pub(crate) fn is_change(spec: &CommandSpec) -> bool {
    matches!(
        spec.handler,
        Handler::Node(NodeCommand::ConfigSet | NodeCommand::ScriptFlush)
            | Handler::Script(ScriptCommand::Load)
    )
}

/// The net effect of a request.
#[derive(Default)]
pub(crate) struct Changes<'a> {
    /// Of an option with parts, only those that the request names.
    pub(crate) options: BTreeMap<&'static str, String>,
    pub(crate) flush: bool,
    /// Those after the last flush.
    pub(crate) scripts: Vec<&'a [u8]>,
}

impl<'a> Changes<'a> {
    /// Adds a command that has succeeded.
    pub(crate) fn add(&mut self, spec: &CommandSpec, args: Args<'a>) {
        if spec.handler == Handler::Node(NodeCommand::ConfigSet) {
            for (name, value) in args.iter().skip(2).step_by(2).zip(args.iter().skip(3).step_by(2)) {
                let Some(name) = Config::canonical_name(&text(name)) else { continue };
                let earlier = self.options.entry(name).or_default();
                let value = text(value);
                *earlier = Config::combined_change(name, earlier, &value).unwrap_or(value);
            }
        } else if spec.handler == Handler::Node(NodeCommand::ScriptFlush) {
            self.flush = true;
            self.scripts.clear();
        } else {
            self.scripts.push(args.at(2));
        }
    }

    /// Fails if the members' default users, `definitions`, rule out the new password.
    pub(crate) fn check(&self, node: &Node, definitions: &[Definition]) -> Result<(), String> {
        match self.options.get(option!("requirepass").name) {
            Some(password) => edit::check_password(node, password, definitions),
            None => Ok(()),
        }
    }

    /// Commits what is new, and waits until the members have it. Unless this node's topology `is_current`, everything counts
    /// as new. `definitions` are the other members' default users. An error is the reply.
    pub(crate) async fn store(
        &self,
        node: &Node,
        cluster: &MetadataHandle,
        definitions: &[Definition],
        is_current: bool,
    ) -> Result<(), String> {
        let mut has_changed = self.commit(node, cluster, is_current).await?;
        if let Some(password) = self.options.get(option!("requirepass").name) {
            has_changed |=
                edit::share_password(node, password, definitions, is_current).await.map_err(not_stored)?;
        }
        if has_changed {
            cluster.await_members().await;
        }
        Ok(())
    }

    /// Commits the options and scripts. Returns whether any was new.
    async fn commit(&self, node: &Node, cluster: &MetadataHandle, is_current: bool) -> Result<bool, String> {
        let scripts = self.script_change(node, &cluster.topology(), is_current);
        let plan = async |topology: &Topology| {
            let mut changes = self.option_changes(topology, is_current);
            changes.extend(scripts.clone());
            Ok::<_, ProposeError>((!changes.is_empty()).then_some(changes))
        };
        cluster.update(plan).await.map_err(not_stored)
    }

    fn option_changes(&self, topology: &Topology, is_current: bool) -> Vec<TopologyChange> {
        let mut changes = Vec::new();
        for (&name, value) in self.options.iter().filter(|(name, _)| Config::shared_name(name).is_some()) {
            let stored = property::shared_option(topology, name);
            // A part that was never set on a proxy port is not stored, so each member keeps its own.
            let value = Config::combined_change(name, stored.unwrap_or_default(), value)
                .unwrap_or_else(|| value.clone());
            if is_current && stored == Some(value.as_str()) {
                continue;
            }
            if Config::has_parts(name) {
                // Options have no revision of their own. This one rejects the proposal if another node stores a part first.
                changes.push(
                    Property::IntentRevision(property::intent_revision(topology).wrapping_add(1)).into(),
                );
            }
            changes.push(Property::SharedOption(name.to_owned(), Some((topology.applied(), value))).into());
        }
        changes
    }

    fn script_change(&self, node: &Node, topology: &Topology, is_current: bool) -> Option<TopologyChange> {
        let mut records = ScriptRecords::default();
        if is_current && !self.flush && !self.scripts.is_empty() {
            records.clone_from(topology.scripts());
        }
        let known = records.texts.len();
        for text in &self.scripts {
            if !records.add(text) && node.shared.script_overflows.fetch_add(1, Ordering::Relaxed) == 0 {
                tracing::warn!(
                    bytes = text.len(),
                    "A script does not fit into the cluster's metadata, so members that restart or join will lack it. \
                     SCRIPT FLUSH on a proxy port frees the space"
                );
            }
        }
        let texts = records.texts.split_off(known);
        (self.flush || !texts.is_empty()).then_some(TopologyChange::SetScripts { flush: self.flush, texts })
    }
}

fn not_stored(error: impl std::fmt::Display) -> String {
    format!("UNCERTAIN The running members have the change, but it may not outlast a restart: {error}")
}
