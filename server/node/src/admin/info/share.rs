//! INFO on the proxy port: what each member adds to the page of one primary.
//!
//! A share has three strings: fields of its shard, fields of the member as an entry node, and the states of its channels.
//! The last two replace what the page says, because a node's own INFO also counts channels and the clients of other ports.

use std::collections::BTreeMap;

use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::merge::{fields, merge};
use super::state::ACTIVE_MS;
use super::{Page, SECTIONS, Section, Source, page, wanted};
use crate::admin::Call;
use crate::clients::Client;
use crate::clients::channel_state::{self, ChannelState};

/// The roles of a member in a query: the primary of another shard, or only an entry node.
pub(crate) const SHARD: &[u8] = b"shard";
pub(crate) const ENTRY: &[u8] = b"entry";

const OF_SHARDS: [Section; 11] = [
    Section::Clients,
    Section::Memory,
    Section::Stats,
    Section::Cpu,
    Section::CommandStats,
    Section::ErrorStats,
    Section::LatencyStats,
    Section::DatabaseStats,
    Section::Keyspace,
    Section::KeySizes,
    Section::Compressibility,
];
const OF_ENTRY_NODES: [Section; 3] = [Section::Clients, Section::Stats, Section::UserStats];

/// The prefixes of the statistics that entry nodes count, which may be replicas.
const ENTRY_STATS: [&str; 7] = [
    "total_connections_received",
    "rejected_connections",
    "proxy_",
    "evicted_clients",
    "client_",
    "acl_access_denied_",
    "userstat_",
];

/// Those of the named sections that a member in this role adds to.
pub(crate) fn sections_for(role: &[u8], names: Args<'_>) -> Vec<&'static [u8]> {
    let mut wanted = wanted(names);
    wanted
        .retain(|section| OF_ENTRY_NODES.contains(section) || (role == SHARD && OF_SHARDS.contains(section)));
    SECTIONS
        .iter()
        .filter(|(section, ..)| wanted.contains(section))
        .map(|(_, name, _)| name.as_bytes())
        .collect()
}

pub(in crate::admin) fn write(
    call: &Call<'_>,
    has_shard: bool,
    names: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) {
    let wanted = wanted(names);
    let of_shard = page(
        &Source::of(call),
        OF_SHARDS.into_iter().filter(|section| has_shard && wanted.contains(section)),
    );
    let stats = [Section::Stats, Section::UserStats].into_iter().filter(|section| wanted.contains(section));
    let stats = page(&Source { may_lock: false, ..Source::of(call) }, stats);
    let is_of_entry = |line: &&str| ENTRY_STATS.iter().any(|prefix| line.starts_with(prefix));
    let mut of_entry = Page(stats.0.split_inclusive('\n').filter(is_of_entry).collect());
    let mut states = Vec::new();
    if wanted.contains(&Section::Clients) {
        count_clients(&mut of_entry, call);
        states = channel_state::encode(&call.node.clients);
    }
    reply.array(3);
    [of_shard.0.as_bytes(), of_entry.0.as_bytes(), &states].into_iter().for_each(|part| reply.bulk(part));
}

fn count_clients(page: &mut Page, call: &Call<'_>) {
    let mut clients = call.node.clients.all();
    clients.retain(|client| client.is_proxied());
    let count =
        |is_counted: &dyn Fn(&Client) -> bool| clients.iter().filter(|client| is_counted(client)).count();
    page.fields(&[
        ("connected_clients", &clients.len()),
        ("proxy_port_clients", &clients.len()),
        ("pubsub_clients", &count(&Client::is_subscribed)),
        ("tracking_clients", &count(&|client| client.tracker().is_some())),
        ("active_clients", &count(&|client| client.last_active().0 + ACTIVE_MS > call.now.0)),
    ]);
}

/// Adds the members' shares to one primary's page. The cluster has so many `shards`.
pub(crate) fn combine(base: &str, shares: &[&[u8]], shards: usize) -> String {
    let parts = |index| shares.iter().filter_map(move |share| elements(share).nth(index)).map(string);
    let texts =
        |index| parts(index).filter_map(|part| str::from_utf8(part).ok()).filter(|text| !text.is_empty());
    let mut replaced = BTreeMap::from_iter(merge(texts(1).flat_map(fields)));
    let states = channel_state::decode(&Vec::from_iter(parts(2)).concat());
    let count = |is_counted: fn(&ChannelState) -> bool| {
        states.values().filter(|state| is_counted(state)).count().to_string()
    };
    replaced.extend([
        ("blocked_clients", count(|state| state.is_blocked)),
        ("clients_in_timeout_table", count(|state| state.has_timeout)),
        ("watching_clients", count(|state| state.watched > 0)),
    ]);
    let others: Vec<_> = texts(0).flat_map(sections).collect();
    let mut page = Page::default();
    for (title, own) in sections(base) {
        let added: Vec<_> =
            others.iter().filter(|(other, _)| *other == title).map(|(_, text)| *text).collect();
        let lines = match added.is_empty() {
            true => fields(own).map(|(name, value)| (name, value.to_owned())).collect(),
            false => merge(fields(own).chain(added.iter().copied().flat_map(fields))),
        };
        page.section(title);
        for (name, value) in &lines {
            // Both are escaped already.
            page.0.extend([*name, ":", replaced.get(name).unwrap_or(value), "\r\n"]);
        }
        if title == "Stats" {
            page.field("proxy_missing_shards", shards.saturating_sub(1 + added.len()));
        }
    }
    page.0
}

/// The title and the lines of each section.
fn sections(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.trim_start_matches("# ").split("\r\n# ").filter_map(|section| section.split_once("\r\n"))
}
