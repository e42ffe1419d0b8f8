//! `INFO` on the proxy port: the page of the entry node's primary, plus the shares of the members that answer.

use std::time::Duration;

use nuthatch_cluster::forwarding::replies::string;
use nuthatch_proto::resp::Args;

use super::{Exchange, Outcome, query};
use crate::admin::info::share;
use crate::admin::queries;
use crate::net::socket::Closed;
use crate::state::proxy::Round;

/// How long a member has to answer. Many libraries send INFO when they connect, some with a timeout of a second.
const TIMEOUT: Duration = Duration::from_millis(500);

impl Exchange<'_, '_> {
    pub(super) async fn info(&mut self, round: &Round, sections: Args<'_>) -> Result<(), Closed> {
        let request = &round.requests[0];
        let (routes, home, base) = loop {
            let routes = self.routes().await;
            if let Some(home) = routes.owner(routes.home) {
                let index = self.channels.to(home);
                self.channels.open[index].send(&round.bytes, 1);
                if let Outcome::Answered(base) = self.receive(index).await? {
                    break (routes, home, base);
                }
            }
            if self.has_timed_out() {
                let error = self.error(false);
                self.answer(request, 0, |_, out| out.raw(error));
                return Ok(());
            }
            self.back_off(&routes).await?;
        };
        if self.replies.kept[base.clone()].starts_with(b"-") {
            self.answer(request, 0, |kept, out| out.raw(&kept[base]));
            return Ok(());
        }
        let [to_shards, to_others] = [share::SHARD, share::ENTRY].map(|role| {
            let names = share::sections_for(role, sections);
            (!names.is_empty()).then(|| query::message(&[&[queries::INFO, role], &names[..]].concat()))
        });
        let messages = routes.topology.all_nodes().filter_map(|node| {
            let has_shard = node.id != home && routes.primaries.contains_key(&node.id);
            Some((node.id, if has_shard { to_shards.as_deref()? } else { to_others.as_deref()? }))
        });
        let shares = self.query(messages, TIMEOUT).await?;
        self.answer(request, base.len(), |kept, out| {
            let base = String::from_utf8_lossy(string(&kept[base]));
            let shares: Vec<_> = shares.into_iter().map(|(_, share)| &kept[share]).collect();
            let page = share::combine(base.trim_start_matches("txt:"), &shares, routes.primaries.len());
            out.verbatim("txt", page.as_bytes());
        });
        Ok(())
    }
}
