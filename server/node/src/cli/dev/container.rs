//! Divides a container's memory among the local nodes. With `memory-limit auto`, each would plan for all of it.

use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_client::Error;
use tokio::time::{sleep, timeout};

use super::access::Access;
use super::form::{FormError, connect, seen, text};
use super::grow::field;
use super::table::say;

/// A cluster node with less holds next to nothing.
const SHARE_MIN: u64 = 32 << 20;
/// The kernel's buffers keep one part in so many.
const KERNEL_PART: u64 = 16;
/// Kept per node, because each added node may bring its own `dev` process.
const SUPERVISOR: u64 = 4 << 20;
const NODES_MAX: usize = 1024;
/// A node that cannot evict may never get below a lower limit.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// The bytes that `memory-limit auto` would give one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Container(pub(super) u64);

impl Container {
    /// The `memory-limit` of each of so many nodes.
    pub(super) fn share(self, nodes: usize) -> u64 {
        ((self.0 - self.0 / KERNEL_PART) / nodes.max(1) as u64).saturating_sub(SUPERVISOR).max(SHARE_MIN)
    }

    /// Any other limit is the user's choice.
    fn is_share(self, limit: u64) -> bool {
        (1..=NODES_MAX).any(|nodes| self.share(nodes) == limit)
    }
}

pub(super) fn warn_if_small(nodes: usize, access: &Access) {
    if access.container.is_some_and(|container| container.share(nodes) == SHARE_MIN) {
        say(&format!(
            "The container has too little memory for {nodes} nodes. Raise its limit, or start fewer.\n"
        ));
    }
}

/// Gives running nodes the share of one in so many, and waits until they have shrunk to it.
pub(super) async fn divide(ports: &[u16], nodes: usize, access: &Access) {
    let Some(container) = access.container else { return };
    let resized = ports.iter().map(|&port| async move {
        match timeout(SHRINK_TIMEOUT, resize(port, container, nodes, access)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                say(&format!("Cannot set the memory-limit of the node at port {port}: {error}\n"))
            }
            Err(_) => {
                say(&format!("The node at port {port} still takes more than its share of the memory.\n"))
            }
        }
    });
    join_all(resized).await;
}

/// Corrects the share of a restarted node: other nodes may have come or gone since its first start.
pub(super) async fn update(port: u16, access: &Access) -> Result<(), FormError> {
    if access.container.is_some() {
        let members = seen(&connect(port, access).await?).await?;
        divide(&[port], members.len(), access).await;
    }
    Ok(())
}

async fn resize(port: u16, container: Container, nodes: usize, access: &Access) -> Result<(), Error> {
    let client = connect(port, access).await?;
    if !container.is_share(field(&text(&client, &["INFO", "memory"]).await?, "memory_limit") as u64) {
        return Ok(());
    }
    let share = container.share(nodes);
    client.command(&["CONFIG", "SET", "memory-limit", &share.to_string()]).await?;
    while field(&text(&client, &["INFO", "memory"]).await?, "allocator_resident") as u64 > share {
        sleep(PAUSE).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_fit_the_container_and_are_valid_limits() {
        let container = Container(1 << 30);
        assert_eq!([1, 6, 100].map(|nodes| container.share(nodes) >> 20), [956, 156, 32]);
        assert!(container.is_share(156 << 20));
        assert!(!container.is_share(128 << 20) && !container.is_share(0));
    }
}
