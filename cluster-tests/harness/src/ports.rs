//! Loopback ports that no other test gets, in this process or in another.
//!
//! A stopped server does not hold its port, so a probe is not enough. A process locks a block of ports by listening on the
//! block's first port, and hands out the rest. The system releases the lock however the process ends.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

use crate::wait_for;

/// The cluster port's distance from the port for clients.
const CLUSTER_PORT_OFFSET: u16 = 10_000;

const BLOCK_LEN: u16 = 100;

/// The block with the ports that the cluster directories in `cluster-tests/released` name.
const RELEASED_BLOCK: u16 = 17_600;

/// These and their cluster ports lie below the ports of outgoing connections.
static SERVERS: Mutex<Pool> = Mutex::new(Pool::new(13_000..20_000));

/// `nuthatch dev` also listens 1,000 above, and 1,000, 2,000 and 3,000 below. No pool has those ports.
/// The scripts lock these blocks too, in `clients/harness.py`.
static DEV_CLUSTERS: Mutex<Pool> = Mutex::new(Pool::new(10_300..11_000));

struct Pool {
    range: Range<u16>,
    /// The blocks of this process with their locks. The last is being handed out.
    blocks: Vec<(u16, TcpListener)>,
    unused: Range<u16>,
}

impl Pool {
    const fn new(range: Range<u16>) -> Self {
        Self { range, blocks: Vec::new(), unused: 0..0 }
    }

    fn take(&mut self, wanted: u16) -> u16 {
        assert!(wanted < BLOCK_LEN, "{wanted} ports do not fit in a block");
        let found = wait_for(|| {
            while self.unused.len() >= usize::from(wanted) {
                let first = self.unused.start;
                self.unused.start += wanted;
                if (first..first + wanted).all(|port| is_free(port) && is_free(port + CLUSTER_PORT_OFFSET)) {
                    return Ok(first);
                }
            }
            self.next_block();
            Err(())
        });
        found.unwrap_or_else(|()| panic!("no {wanted} ports of {:?} are free", self.range))
    }

    /// Locks another block. If all are locked, the one that this process used longest ago comes again.
    fn next_block(&mut self) {
        let starts = self.range.clone().step_by(usize::from(BLOCK_LEN));
        let mut candidates = starts.filter(|&start| start != RELEASED_BLOCK);
        match candidates.find_map(|start| Some((start, lock(start)?))) {
            Some(block) => self.blocks.push(block),
            None if self.blocks.is_empty() => {}
            None => self.blocks.rotate_left(1),
        }
        if let Some((start, _)) = self.blocks.last() {
            self.unused = start + 1..start + BLOCK_LEN;
        }
    }
}

fn lock(block: u16) -> Option<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, block)).ok()
}

/// Binds without listening. A child that another thread is starting holds a copy of the socket for a moment, and a copy
/// that listens would keep the server from the port.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).is_ok() && socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

/// A port that is free, and whose cluster port is.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// The first of so many such ports in a row. No other test gets one of them.
pub fn free_ports(wanted: u16) -> u16 {
    SERVERS.lock().unwrap_or_else(PoisonError::into_inner).take(wanted)
}

/// Like [`free_ports`], for the nodes of `nuthatch dev`.
pub fn free_dev_ports(wanted: u16) -> u16 {
    DEV_CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner).take(wanted)
}

/// Waits until no other process uses the ports of `cluster-tests/released`, and locks them until the result is dropped.
pub fn lock_released_ports() -> TcpListener {
    wait_for(|| lock(RELEASED_BLOCK).ok_or(RELEASED_BLOCK)).expect("another process releases the port")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Each pool stands for a process.
    #[test]
    fn pools_share_no_port_although_no_server_listens() {
        let mut pools = [(); 2].map(|()| Pool::new(13_000..20_000));
        let mut taken = BTreeSet::new();
        for turn in 0..100 {
            let first = pools[turn % 2].take(3);
            assert!((first..first + 3).all(|port| taken.insert(port)), "{first} was taken before");
        }
    }

    #[test]
    fn an_exhausted_pool_reuses_its_own_ports() {
        let mut pool = Pool::new(13_000..20_000);
        let first = pool.take(60);
        pool.range = 0..0;
        assert_eq!(pool.take(60), first);
    }
}
