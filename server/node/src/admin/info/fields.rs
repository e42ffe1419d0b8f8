//! INFO and CLUSTER INFO as a map, for the HTTP port. Reading it takes no slot lock.

use std::collections::BTreeMap;

use nuthatch_cluster::views;
use nuthatch_engine::OnBusy;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::{SECTIONS, Source, page};
use crate::ops::inspect::Census;
use crate::state::Node;
use crate::sys::clock;

/// The fields of the default sections, by name.
pub(crate) struct Fields(BTreeMap<String, String>);

impl Fields {
    /// Without a census, the fields about keys are those of an empty node.
    pub(crate) fn read(node: &Node, census: Option<&Census>) -> Self {
        let source = Source {
            node,
            report: &node.engine.report(OnBusy::Wait),
            client: None,
            now: clock::now(),
            databases: census.map(|census| census.databases.clone()).unwrap_or_default().into(),
            awaited_keys: census.map_or((0, 0), |census| census.awaited_keys).into(),
            may_lock: false,
        };
        let sections = SECTIONS.iter().filter(|(.., by_default)| *by_default).map(|&(section, ..)| section);
        let mut text = page(&source, sections).0.into_bytes();
        if let Some(cluster) = &node.cluster {
            let view = cluster.view();
            views::info(
                &view.topology,
                &cluster.observed(&view),
                &mut ReplyWriter::new(&mut text, Protocol::Resp2),
            );
        }
        // Section titles and the header of the bulk string have no colon.
        let text = String::from_utf8_lossy(&text);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}
