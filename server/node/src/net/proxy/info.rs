//! `INFO` on the proxy port: the page of the entry node's primary, plus the shares of the members that answer.

use std::time::Duration;

use nuthatch_cluster::forwarding::control::{Control, Query};
use nuthatch_cluster::forwarding::entry::{Gathered, Scope};
use nuthatch_cluster::forwarding::replies::string;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;

use super::Driver;
use crate::admin::info::share;
use crate::net::socket::Closed;
use crate::state::proxy::Round;

/// How long a member has to answer. Many libraries send INFO when they connect, some with a timeout of a second.
const TIMEOUT: Duration = Duration::from_millis(500);

impl Driver<'_, '_> {
    pub(super) async fn info(&mut self, round: &Round, sections: Args<'_>) -> Result<(), Closed> {
        let request = &round.requests[0];
        let exchange = self.gather(round, Scope::Home).await?;
        let Gathered::Replies(replies) = &exchange.job.result else {
            self.fail(request, false);
            return Ok(());
        };
        let base = replies[0].clone();
        if self.channels.kept[base.start] == b'-' {
            self.answer(request, 0, |kept, out| out.raw(&kept[base]));
            return Ok(());
        }
        let [to_shards, to_others] = [share::SHARD, share::ENTRY].map(|role| {
            let names = OwnedArgs::from_iter(share::sections_for(role, sections));
            let sections = names.as_args();
            (!sections.is_empty()).then(|| Control::Query(Query::Info { role, sections }).encode())
        });
        let routes = exchange.routes();
        let home = routes.owner(routes.home);
        let messages = routes.topology.all_nodes().filter_map(|node| {
            let has_shard = Some(node.id) != home && routes.primaries.contains_key(&node.id);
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
