//! The links between nodes: each can be cut in one direction, without any right of an administrator.
//!
//! Before the node-to-node port of each node stands a proxy whose port the node announces. Every node dials from an address
//! of its own, so the proxy knows whose bytes it carries. What is sent over a link that is cut stays where it is, ends of
//! connections included, and arrives when the link is mended: as with packets that are lost and sent again. A connection
//! that cannot come about is given up after a second.
//!
//! Clients do not pass through here: a node that is cut off from all others still serves them, if it wants to.
//!
//! With root there is another way, [`namespaces`](super::namespaces): then the same orders pull real cables, and the proxies rest.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nuthatch_harness::{Relay, Shaper};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::namespaces::Namespaces;

/// How long a connection may take to come about.
const DIAL_LIMIT: Duration = Duration::from_secs(1);

/// How much later something arrives that was lost and is sent again: no less than what Linux waits for at least.
const SENT_AGAIN: Duration = Duration::from_millis(200);

/// In how many steps a second's bytes pass where the rate is limited.
const STEPS: u32 = 20;

/// What a link does with bytes that go one way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// Whether they arrive at all.
    pub is_open: bool,
    /// How much later, more or less.
    pub delay: Duration,
    /// How many of a hundred are lost on their way, and have to be sent again.
    pub loss: u32,
    /// For how long a connection lasts at most.
    pub lifetime: Duration,
    /// How many of them pass in a second on each connection.
    pub rate: u32,
}

/// What nodes are connected by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// Proxies of this process.
    Proxies,
    /// Network namespaces.
    Namespaces,
}

impl Network {
    /// The network of that name.
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "proxies" => Some(Self::Proxies),
            "namespaces" => Some(Self::Namespaces),
            _ => None,
        }
    }
}

impl Link {
    /// As it should be.
    pub const OPEN: Self =
        Self { is_open: true, delay: Duration::ZERO, loss: 0, lifetime: Duration::MAX, rate: u32::MAX };
    /// Nothing arrives.
    pub const CUT: Self = Self { is_open: false, ..Self::OPEN };

    /// What is left of it if somebody else has made that of the same link.
    fn with(self, other: Self) -> Self {
        Self {
            is_open: self.is_open && other.is_open,
            delay: self.delay.max(other.delay),
            loss: self.loss.max(other.loss),
            lifetime: self.lifetime.min(other.lifetime),
            rate: self.rate.min(other.rate),
        }
    }

    /// How late bytes arrive by that chance, whose last three digits make it half as much or half as much again, and whose next two
    /// say whether they are lost first.
    fn lateness(&self, chance: u32) -> Duration {
        let delay = self.delay.mul_f64(0.5 + f64::from(chance % 1000) / 1000.0);
        let is_lost = chance / 1000 % 100 < self.loss;
        delay + if is_lost { SENT_AGAIN } else { Duration::ZERO }
    }
}

/// What somebody wants links to be: by sender, then by receiver.
type Wanted = Vec<Vec<Link>>;

/// The links of a cluster.
#[derive(Debug)]
pub struct Links {
    addresses: Vec<IpAddr>,
    /// By sender, then by receiver.
    links: Vec<Vec<watch::Sender<Link>>>,
    /// What each [`Grip`] has made of them.
    wanted: Mutex<Vec<Wanted>>,
    /// Where the cables are, if there are any.
    spaces: Option<Namespaces>,
    /// What went wrong with them.
    troubles: Mutex<Vec<String>>,
}

/// Somebody's hand on the links. Where several change the same one, it is as bad as any of them wants it, and nobody mends what another one
/// has cut.
#[derive(Debug)]
pub struct Grip {
    links: Arc<Links>,
    number: usize,
}

impl Grip {
    /// Changes the link from one node to another.
    pub fn set(&self, from: usize, to: usize, link: Link) {
        self.change([(from, to, link)]);
    }

    /// Changes links, each from one node to another, as good as at one moment.
    pub fn change(&self, changes: impl IntoIterator<Item = (usize, usize, Link)>) {
        self.links.change(self.number, changes);
    }

    /// Cuts what two nodes send one another.
    pub fn part(&self, one: usize, other: usize) {
        self.change([(one, other, Link::CUT), (other, one, Link::CUT)]);
    }

    /// Cuts all links between nodes of different islands, and mends all within one. Every node is in one island.
    pub fn split(&self, island: impl Fn(usize) -> usize) {
        self.connect(|one, other| island(one) == island(other));
    }

    /// Mends the links between nodes that are to reach one another, and cuts all others.
    pub fn connect(&self, reaches: impl Fn(usize, usize) -> bool) {
        let count = self.links.addresses.len();
        let all = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let link = |is_open| if is_open { Link::OPEN } else { Link::CUT };
        self.change(all.map(|(from, to)| (from, to, link(from == to || reaches(from, to)))));
    }

    /// Mends all that it has changed.
    pub fn mend(&self) {
        self.split(|_| 0);
    }
}

impl Links {
    /// All open, between nodes that dial from these addresses, or that are in namespaces.
    pub fn new(addresses: Vec<IpAddr>, spaces: Option<Namespaces>) -> Arc<Self> {
        let row = |_: &IpAddr| addresses.iter().map(|_| watch::Sender::new(Link::OPEN)).collect();
        let links = addresses.iter().map(row).collect();
        let (wanted, troubles) = Default::default();
        Arc::new(Self { addresses, links, wanted, spaces, troubles })
    }

    /// For somebody who wants to change them.
    pub fn grip(self: &Arc<Self>) -> Grip {
        let (mut wanted, count) = (self.wanted.lock(), self.addresses.len());
        wanted.push(vec![vec![Link::OPEN; count]; count]);
        Grip { links: Arc::clone(self), number: wanted.len() - 1 }
    }

    fn change(&self, grip: usize, changes: impl IntoIterator<Item = (usize, usize, Link)>) {
        // Held until the cables are as it says: else another one's change could come before.
        let mut wanted = self.wanted.lock();
        let is_other = |(from, to, link): (usize, usize, Link)| {
            wanted[grip][from][to] = link;
            let link = wanted.iter().fold(Link::OPEN, |sum, one| sum.with(one[from][to]));
            let before = self.links[from][to].send_replace(link);
            (before.is_open != link.is_open).then_some((from, to, link.is_open))
        };
        let cables: Vec<_> = changes.into_iter().filter_map(is_other).collect();
        if let Some(spaces) = self.spaces.as_ref().filter(|_| !cables.is_empty()) {
            let done = spaces.set(&cables);
            self.troubles.lock().extend(done.err().map(|trouble| trouble.0));
        }
    }

    /// What links did not do that they were to.
    pub fn troubles(&self) -> Vec<String> {
        self.troubles.lock().clone()
    }

    /// Carries connections from `front` to node `to`, which listens at `back`, as long as the runtime lives.
    ///
    /// # Errors
    /// If the front cannot be listened at.
    pub fn carry(
        self: &Arc<Self>,
        runtime: &Handle,
        front: SocketAddr,
        to: usize,
        back: SocketAddr,
    ) -> io::Result<()> {
        let links = Arc::clone(self);
        let relay = Relay::shaped(front, back, move |dialler| {
            let both = match links.addresses.iter().position(|address| *address == dialler) {
                Some(from) => [links.links[from][to].subscribe(), links.links[to][from].subscribe()],
                // Only nodes are held up.
                None => [Link::OPEN; 2].map(|link| watch::channel(link).1),
            };
            both.map(|link| Direction { link, opened_at: Instant::now() })
        })?;
        runtime.spawn(async move {
            let _relay = relay;
            std::future::pending::<()>().await;
        });
        Ok(())
    }
}

/// One direction of a connection over a link.
struct Direction {
    link: watch::Receiver<Link>,
    opened_at: Instant,
}

impl Direction {
    /// Waits until the link lets bytes through.
    async fn pass(&self) {
        let chance = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.subsec_nanos());
        let lateness = self.link.borrow().lateness(chance);
        if !lateness.is_zero() {
            sleep(lateness).await;
        }
        // The links outlive their connections, or there is nothing left to be held up.
        let _ = self.link.clone().wait_for(|link| link.is_open).await;
    }
}

impl Shaper for Direction {
    async fn admit(&self) -> bool {
        timeout(DIAL_LIMIT, self.pass()).await.is_ok()
    }

    fn chunk_size(&self) -> usize {
        (self.link.borrow().rate / STEPS) as usize
    }

    async fn hold(&self, len: usize, _read_at: Instant) -> bool {
        self.pass().await;
        let link = *self.link.borrow();
        if link.rate != u32::MAX {
            // What was read before the link was narrow may be much: it must not be late for long when it is wide again.
            let time = Duration::from_secs(1).mul_f64(len as f64 / f64::from(link.rate));
            sleep(time.min(Duration::from_secs(1))).await;
        }
        self.opened_at.elapsed() <= link.lifetime
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn what_is_lost_arrives_later() {
        let link = Link { delay: Duration::from_millis(200), loss: 5, ..Link::OPEN };
        let late = |chance| link.lateness(chance).as_millis();
        assert_eq!((late(5_000), late(99_999)), (100, 299), "half as much, and half as much again");
        assert_eq!((late(4_000), late(104_999)), (300, 499), "lost first");
        assert_eq!((0..100).filter(|chance| late(chance * 1000) > 299).count(), 5);
        assert_eq!(Link::OPEN.lateness(0), Duration::ZERO);
    }

    #[test]
    fn nobody_mends_what_another_one_has_cut() {
        let links = Links::new(vec![IpAddr::from([127, 0, 0, 1]); 3], None);
        let (one, other) = (links.grip(), links.grip());
        let is_open = |from: usize, to: usize| links.links[from][to].borrow().is_open;
        one.part(0, 1);
        other.split(|node| usize::from(node == 0));
        assert_eq!([is_open(0, 1), is_open(0, 2), is_open(1, 2)], [false, false, true]);
        other.mend();
        assert_eq!([is_open(0, 1), is_open(1, 0), is_open(0, 2)], [false, false, true]);
        one.mend();
        assert!(is_open(0, 1) && is_open(1, 0));
    }

    #[tokio::test]
    #[ignore = "needs all of 127.0.0.0/8"]
    async fn a_link_is_cut_in_one_direction() {
        let [one, other] = [1, 2].map(|last| IpAddr::from([127, 0, 77, last]));
        let all = Links::new(vec![one, other], None);
        let links = all.grip();
        let behind = TcpListener::bind((other, 0)).await.expect("loopback");
        let back = behind.local_addr().expect("bound");
        let front = std::net::TcpListener::bind((other, 0)).and_then(|free| free.local_addr()).expect("free");
        all.carry(&Handle::current(), front, 1, back).expect("free");

        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind((one, 0).into()).expect("loopback");
        let mut near = socket.connect(front).await.expect("the proxy listens");
        let (mut far, _) = behind.accept().await.expect("the proxy dials");
        let mut byte = [0];

        links.set(0, 1, Link::CUT);
        near.write_all(b"a").await.expect("taken");
        far.write_all(b"b").await.expect("taken");
        near.read_exact(&mut byte).await.expect("this direction is open");
        assert_eq!(&byte, b"b");
        let held = far.try_read(&mut byte).expect_err("nothing is there");
        assert_eq!(held.kind(), io::ErrorKind::WouldBlock);

        links.mend();
        far.read_exact(&mut byte).await.expect("it arrives late");
        assert_eq!(&byte, b"a");

        links.set(0, 1, Link { lifetime: Duration::ZERO, ..Link::OPEN });
        near.write_all(b"c").await.expect("taken");
        assert_eq!(far.read(&mut byte).await.ok(), Some(0), "the connection is over");
    }
}
