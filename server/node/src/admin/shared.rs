//! Stores what CONFIG SET, SCRIPT LOAD and SCRIPT FLUSH have changed through a proxy port.
//!
//! The members run such a command first, so they check it and write its reply. The entry node then commits the result, unless the
//! metadata has it already. Every member [follows](follow) the metadata, which also settles the order of concurrent changes.

pub(crate) mod follow;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use nuthatch_cluster::internal::{Property, ScriptRecords, TopologyChange, property};
use nuthatch_cluster::topology::Topology;
use nuthatch_config::Config;
use nuthatch_proto::internal::command_table::{CommandSpec, Handler, NodeCommand, ScriptCommand};
use nuthatch_proto::resp::Args;

use super::acl::edit;
use super::text;
use crate::cluster::control::MetadataHandle;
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
    pub(crate) options: BTreeMap<&'static str, String>,
    pub(crate) flush: bool,
    /// Those after the last flush.
    pub(crate) scripts: Vec<&'a [u8]>,
}

impl<'a> Changes<'a> {
    /// Adds a command that has succeeded.
    pub(crate) fn add(&mut self, config: &Config, spec: &CommandSpec, args: Args<'a>) {
        if spec.handler == Handler::Node(NodeCommand::ConfigSet) {
            for (name, value) in args.iter().skip(2).step_by(2).zip(args.iter().skip(3).step_by(2)) {
                let Some(name) = Config::canonical_name(&text(name)) else { continue };
                let current = self.options.entry(name).or_insert_with(|| config.value(name));
                let value = text(value);
                *current = Config::value_after(name, current, &value).unwrap_or(value);
            }
        } else if spec.handler == Handler::Node(NodeCommand::ScriptFlush) {
            self.flush = true;
            self.scripts.clear();
        } else {
            self.scripts.push(args.at(2));
        }
    }

    /// Commits what is new, and waits until the members have it. Unless this node's topology `is_current`, everything counts
    /// as new. An error is the reply.
    pub(crate) async fn store(
        &self,
        node: &Node,
        cluster: &MetadataHandle,
        is_current: bool,
    ) -> Result<(), String> {
        let topology = cluster.topology();
        let mut changes = Vec::new();
        for (&name, value) in self.options.iter().filter(|(name, _)| Config::shared_name(name).is_some()) {
            if !is_current || property::shared_option(&topology, name) != Some(value) {
                changes.push(
                    Property::SharedOption(name.to_owned(), Some((topology.applied(), value.clone()))).into(),
                );
            }
        }
        changes.extend(self.script_change(node, &topology, is_current));
        let mut has_changed = !changes.is_empty();
        if has_changed {
            // The leader would drop an oversized proposal without an answer.
            topology
                .rehearse_changes(&changes)
                .into_iter()
                .try_for_each(|outcome| outcome.map_err(not_stored))?;
            cluster.commit(changes).await.map_err(not_stored)?;
        }
        if let Some(password) = self.options.get("requirepass") {
            has_changed |= edit::share_password(node, password, is_current).await.map_err(not_stored)?;
        }
        if has_changed {
            cluster.await_members().await;
        }
        Ok(())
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
