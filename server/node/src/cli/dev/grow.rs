//! `nuthatch dev add-node`: one shard more for the local cluster that runs in another terminal.
//!
//! It finds the cluster at one of its ports, starts a node, and as many replicas as the others have, beside it, and shows how the
//! slots come. Ctrl-C sends them back before the nodes end: what a person does to a real cluster, in small.

use std::future::pending;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use nuthatch_client::Client;
use nuthatch_client::nodes::Member;
use nuthatch_proto::resp::Frame;
use tokio::time::{sleep, timeout};

use super::access::Access;
use super::children::{Child, Children};
use super::form::{FormError, connect, connected, is_refusal, is_single, seen, text, wait_for};
use super::table::say;
use super::{CLUSTER_PORT_OFFSET, DevError, FORM_WITHIN, Home, Signals, container, stay, with_binding};
use crate::sys::clock;

/// Between two looks at how far it is.
const PAUSE: Duration = Duration::from_millis(200);

/// The arguments of `nuthatch dev add-node`.
#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// Client port of any node of the running cluster.
    #[arg(long, default_value_t = 7001)]
    port: u16,
    /// Number of replicas of the new primary [default: as many as the others have].
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=10))]
    replicas: Option<u16>,
    /// Directory for the nodes' files [default: a temporary directory].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The directory of the certificates that `nuthatch dev --tls` has printed.
    #[arg(long, value_name = "DIR")]
    tls: Option<PathBuf>,
    /// Accept clients on all IPv4 addresses, even without a password.
    #[arg(long)]
    expose: bool,
    /// Further options for the nodes, as they were given to `nuthatch dev`.
    #[arg(last = true)]
    options: Vec<String>,
}

/// Runs until Ctrl-C.
pub(super) fn start(arguments: &Arguments) -> Result<(), DevError> {
    let mut home = Home::new(arguments.dir.as_deref(), arguments.port)?;
    let certificates = arguments.tls.as_ref().map(std::path::absolute).transpose()?;
    let options = with_binding(arguments.expose, &arguments.options);
    let access = Access::new(arguments.port, &home.path, certificates, &options)?;
    // One thread: children are told to end when the thread that started them does.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(run(arguments, &home.path, &options, &access));
    home.keep_named_logs(&ended);
    ended
}

async fn run(arguments: &Arguments, dir: &Path, options: &[String], access: &Access) -> Result<(), DevError> {
    let no_cluster = |source| match is_refusal(&source) {
        true => FormError::Node(source).into(),
        false => DevError::NoCluster { port: arguments.port },
    };
    let client = connect(arguments.port, access).await.map_err(no_cluster)?;
    if is_single(&client).await? {
        return Err(DevError::OneShard);
    }
    let members = seen(&client).await?;
    let replicas = arguments.replicas.map_or_else(|| usual_replicas(&members), usize::from);
    let old: Vec<u16> = members.iter().map(|member| member.port).collect();
    let new = free_ports(old.iter().max().copied().unwrap_or(arguments.port), 1 + replicas);
    let all: Vec<u16> = new.iter().chain(&old).copied().collect();

    container::warn_if_small(all.len(), access);
    container::divide(&old, all.len(), access).await;
    let mut signals = Signals::new()?;
    let mut children = Children::default();
    let start = |port| Child::start(port, &all, dir, access, options);
    for &port in &new {
        children.add(start(port)?);
    }
    let shard = tokio::select! {
        joined = timeout(FORM_WITHIN, join(&new, all.len(), access)) => match joined {
            Ok(joined) => joined?,
            Err(_) => return Err(DevError::TooSlow { dir: dir.to_owned() }),
        },
        died = children.first_death() => return Err(died.into()),
        () = signals.first() => return children.stop().await.map_err(DevError::from),
    };
    let shown = async {
        if let Err(error) = shard.show_arrival(&client).await {
            say(&format!("\nCannot read migration progress from port {}: {error}\n", arguments.port));
        }
        pending().await
    };
    tokio::select! {
        ended = stay(&mut children, start, access, &mut signals) => ended?,
        () = shown => {}
    }
    say("Draining the node. Press Ctrl-C again to stop it immediately.\n");
    let left = tokio::select! {
        left = shard.leave(arguments.port, access) => left,
        () = signals.first() => Ok(()),
    };
    children.stop().await?;
    left.map_err(DevError::from)
}

/// As many as most primaries have.
fn usual_replicas(members: &[Member]) -> usize {
    let copies = members.iter().filter(|member| member.primary.is_some()).count();
    let primaries = members.len() - copies;
    copies / primaries.max(1)
}

/// So many ports above that one which nobody listens on.
fn free_ports(above: u16, count: usize) -> Vec<u16> {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let both = |port: &u16| {
        port.checked_add(CLUSTER_PORT_OFFSET).is_some_and(|other| is_free(*port) && is_free(other))
    };
    (above.saturating_add(1)..u16::MAX).filter(both).take(count).collect()
}

/// The nodes that were added: the primary first.
struct Shard {
    port: u16,
    ids: Vec<String>,
}

/// Waits until all nodes are members, and has the first be copied by the others.
async fn join(ports: &[u16], members: usize, access: &Access) -> Result<Shard, FormError> {
    let mut clients = Vec::new();
    for &port in ports {
        let client = connected(port, access).await?;
        wait_for(&client, |known| known.len() >= members).await?;
        let id = text(&client, &["CLUSTER", "MYID"]).await?;
        clients.push((port, client, id));
    }
    let ids: Vec<String> = clients.iter().map(|(_, _, id)| id.clone()).collect();
    for (_, client, _) in &clients[1..] {
        client.command(&["CLUSTER", "REPLICATE", &ids[0]]).await?;
    }
    let (port, client, _) = clients.swap_remove(0);
    // It is so by itself, unless somebody has said that slots stay.
    client.command(&["CLUSTER", "REBALANCE"]).await?;
    Ok(Shard { port, ids })
}

impl Shard {
    /// Shows how slots come, until the ring is in order. `client` is of a node that was there before: the new ones may be killed.
    async fn show_arrival(&self, client: &Client) -> Result<(), FormError> {
        let (port, began) = (self.port, clock::monotonic());
        say(&format!("A node at port {port} has joined, with {} replicas.\n", self.ids.len() - 1));
        loop {
            let planned = client.command(&["CLUSTER", "REBALANCE", "DRYRUN"]).await?;
            let info = text(client, &["INFO", "cluster"]).await?;
            let members = seen(client).await?;
            let here =
                members.iter().filter(|member| self.ids.contains(&member.id)).flat_map(Member::slots).count();
            let (coming, waiting) = (field(&info, "slot_migrations_slots"), slots_of(&planned));
            let seconds = began.elapsed().as_secs_f64();
            say(&format!("\r{here} slots moved, {coming} in progress, {waiting} queued ({seconds:.1} s) "));
            if coming == 0 && waiting == 0 {
                say("\nThe cluster is balanced. Press Ctrl-C to drain and stop the node.\n");
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }

    /// Gives the slots back, and has the cluster forget the nodes. `port` is of one that stays.
    async fn leave(&self, port: u16, access: &Access) -> Result<(), FormError> {
        let other = connect(port, access).await?;
        // The other nodes need their memory back before they can take the slots.
        let members = seen(&other).await?;
        let staying = Vec::from_iter(
            members.iter().filter(|member| !self.ids.contains(&member.id)).map(|member| member.port),
        );
        container::divide(&staying, staying.len(), access).await;
        loop {
            let left = text(&other, &["CLUSTER", "NODE", "DRAIN", &self.ids[0], "SHARD"]).await?;
            if left == "OK" {
                break;
            }
            say(&format!("\r{left} "));
            sleep(PAUSE).await;
        }
        say("\nThe node is drained.\n");
        for id in self.ids.iter().rev() {
            other.command(&["CLUSTER", "FORGET", id]).await?;
        }
        Ok(())
    }
}

/// A number of INFO.
pub(super) fn field(info: &str, name: &str) -> usize {
    let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
}

/// How many slots the lines of a dry run name: `N slots from ...`.
fn slots_of(planned: &Frame) -> usize {
    let count = |line: &Frame| line.as_text()?.split(' ').next()?.parse::<usize>().ok();
    planned.as_elements().unwrap_or_default().iter().filter_map(count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_shard_is_like_the_others() {
        let member = |primary: Option<&str>| {
            let mut member = Member::default();
            member.primary = primary.map(str::to_owned);
            member
        };
        assert_eq!(usual_replicas(&[member(None), member(None), member(Some("a")), member(Some("b"))]), 1);
        assert_eq!(usual_replicas(&[member(None), member(None), member(Some("a"))]), 0);
        let free = free_ports(20_000, 3);
        assert!(free.len() == 3 && free.is_sorted_by(|a, b| a < b) && free[0] > 20_000);
    }

    #[test]
    fn what_is_left_is_read_from_the_replies() {
        let info = "# Cluster\r\ncluster_enabled:1\r\nslot_migrations:2\r\nslot_migrations_slots:128\r\n";
        assert_eq!((field(info, "slot_migrations_slots"), field(info, "other")), (128, 0));
    }
}
