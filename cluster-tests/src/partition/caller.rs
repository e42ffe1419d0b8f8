//! Who a client asks: one node, and another when that one sends it away or fails it.
//!
//! A *mobile* caller goes where MOVED sends it, and to another member of its shard when a node fails it. A *fixed* one asks one
//! node and no other, as a client with a stale map would. A *proxied* one asks the proxy port of a random node, until
//! that fails it. None asks anything twice.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Frame;
use tokio::time::timeout;

use super::cluster::SEE_CLUSTER;
use super::connection::Connection;
use super::history::Answer;
use super::journal::Journal;
use crate::sim::random::Random;

/// How long a client waits for a connection, and for a reply.
const PATIENCE: Duration = Duration::from_millis(500);

/// The same of one that leaves while its write waits for a silent replica.
const SHORT_PATIENCE: Duration = Duration::from_millis(200);

/// The same of one that is there when a stopped node goes on.
const LONG_PATIENCE: Duration = Duration::from_secs(10);

/// The nodes' `proxy-timeout`: longer than a failover, and shorter than some partitions.
pub(super) const PROXY_TIMEOUT: Duration = Duration::from_secs(2);

/// For how long a mobile client does not go back to a node that failed it.
const GRUDGE: Duration = Duration::from_millis(300);

/// See the module.
#[derive(Debug)]
pub struct Caller {
    /// Whom it asks next.
    pub node: usize,
    is_fixed: bool,
    is_proxied: bool,
    /// The commands that each new connection sends first.
    handshake: Vec<Vec<String>>,
    patience: Duration,
    /// The nodes of its shard.
    members: Vec<usize>,
    addresses: Vec<SocketAddr>,
    /// Who failed it, and when.
    grudge: Option<(usize, Instant)>,
    connection: Option<Connection>,
    /// Whether its last requests had a key watched: what it then asks for holds only there.
    watches: bool,
    random: Random,
}

impl Caller {
    /// One that goes where it is sent, among these members of a shard first.
    pub fn mobile(addresses: &[SocketAddr], members: Vec<usize>, random: Random) -> Self {
        let node = members.first().copied().unwrap_or(0);
        let (addresses, grudge, connection) = (addresses.to_vec(), None, None);
        let (is_fixed, patience) = (false, PATIENCE);
        let watches = false;
        Self {
            node,
            is_fixed,
            is_proxied: false,
            handshake: Vec::new(),
            patience,
            members,
            addresses,
            grudge,
            connection,
            watches,
            random,
        }
    }

    /// One that asks any of these proxy ports, and waits while a request is held.
    pub(super) fn proxied(addresses: &[SocketAddr], mut random: Random) -> Self {
        let (node, all) = (random.below(addresses.len()), (0..addresses.len()).collect());
        Self { node, is_proxied: true, patience: 2 * PROXY_TIMEOUT, ..Self::mobile(addresses, all, random) }
    }

    /// One that asks that node only.
    pub fn fixed(addresses: &[SocketAddr], node: usize, random: Random) -> Self {
        Self { is_fixed: true, ..Self::mobile(addresses, vec![node], random) }
    }

    /// The same, and waits for that node through every stop.
    pub fn patient(addresses: &[SocketAddr], node: usize) -> Self {
        Self { patience: LONG_PATIENCE, ..Self::fixed(addresses, node, Random::new(0)) }
    }

    /// Gives up sooner, unless it asks a proxy port: no request may fail there.
    pub(super) fn impatient(self) -> Self {
        if self.is_proxied { self } else { Self { patience: SHORT_PATIENCE, ..self } }
    }

    /// In the single layout, asks for redirections: otherwise a replica would answer reads from its own copy.
    pub(super) fn for_layout(self, journal: &Journal) -> Self {
        if journal.keys.is_single { self.with_handshake(&[SEE_CLUSTER.join(" ")]) } else { self }
    }

    /// Begins each connection with these commands, whose words are separated by spaces.
    pub(super) fn with_handshake(self, commands: &[String]) -> Self {
        let handshake = commands.iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
        Self { handshake, ..self }
    }

    /// Sends requests at once, and learns from what it hears; the replies, if none of them is an error.
    ///
    /// # Errors
    /// What the client heard instead.
    pub async fn ask(&mut self, requests: &[Vec<String>]) -> Result<Vec<Frame>, Answer> {
        let watches = requests.first().is_some_and(|words| words[0] == "WATCH");
        let has_watched = std::mem::replace(&mut self.watches, watches);
        let frames = self.exchange(requests).await?;
        let Some((error, is_refused)) = error_of(&frames) else { return Ok(frames) };
        let redirect = Redirect::parse(error);
        if let Some(Redirect::Ask { endpoint, .. }) = &redirect
            && let Some(node) = self.node_at(endpoint)
            && !(self.is_fixed || watches || has_watched)
        {
            return self.ask_there(node, requests).await;
        }
        match redirect {
            Some(redirect) => self.follow(&redirect),
            None => self.turn_away(),
        }
        Err(answer_of(error, is_refused))
    }

    /// Sends requests at once and returns all replies, errors included. After an `Err`, the next call uses a new connection.
    pub(super) async fn exchange(&mut self, requests: &[Vec<String>]) -> Result<Vec<Frame>, Answer> {
        let Some(mut connection) = self.connect().await else {
            self.turn_away();
            return Err(Answer::Refused);
        };
        let frames = match timeout(self.patience, connection.ask_all(requests)).await {
            Ok(Ok(frames)) => frames,
            // A reply that comes late must not be taken for the next one: the connection is given up.
            Ok(Err(_)) => {
                self.turn_away();
                return Err(Answer::Closed);
            }
            Err(_elapsed) => {
                self.turn_away();
                return Err(Answer::Timeout);
            }
        };
        if self.is_proxied && frames.iter().any(redirects) {
            return Err(Answer::Moved);
        }
        self.connection = Some(connection);
        Ok(frames)
    }

    /// Asks another node this once. It does not own the slot yet: ASKING has it answer the next command, or all of a MULTI.
    async fn ask_there(&self, node: usize, requests: &[Vec<String>]) -> Result<Vec<Frame>, Answer> {
        let asking = [&[vec!["ASKING".to_owned()]], requests].concat();
        let open = timeout(PATIENCE, Connection::open(self.addresses[node])).await;
        let Ok(Ok(mut connection)) = open else { return Err(Answer::Refused) };
        let answered = timeout(self.patience, connection.ask_all(&asking)).await;
        let mut frames = answered.map_err(|_elapsed| Answer::Timeout)?.map_err(|_| Answer::Closed)?;
        match error_of(&frames) {
            Some((error, is_refused)) => Err(answer_of(error, is_refused)),
            // The first one is to ASKING.
            None => Ok(frames.split_off(1)),
        }
    }

    async fn connect(&mut self) -> Option<Connection> {
        if let Some(open) = self.connection.take() {
            return Some(open);
        }
        let mut connection =
            timeout(PATIENCE, Connection::open(self.addresses[self.node])).await.ok()?.ok()?;
        let replies = timeout(self.patience, connection.ask_all(&self.handshake)).await.ok()?.ok()?;
        error_of(&replies).is_none().then_some(connection)
    }

    /// Another member of the shard is asked next.
    fn turn_away(&mut self) {
        if !self.is_fixed {
            self.grudge = Some((self.node, Instant::now()));
            let others = self.members.iter().copied().filter(|&node| node != self.node);
            let next = self.random.pick(&others.collect::<Vec<_>>()).unwrap_or(self.node);
            self.go_to(next);
        }
    }

    /// Goes where it is sent, unless it just came from there in vain.
    fn follow(&mut self, redirect: &Redirect) {
        let (Redirect::Moved { endpoint, .. } | Redirect::Ask { endpoint, .. }) = redirect else {
            return self.turn_away();
        };
        let node = self.node_at(endpoint);
        let is_shunned = |node| self.grudge.is_some_and(|(by, then)| by == node && then.elapsed() < GRUDGE);
        if let Some(node) = node.filter(|&node| !self.is_fixed && !is_shunned(node)) {
            self.go_to(node);
        }
    }

    /// Its port may be that of the proxy before it.
    fn node_at(&self, endpoint: &str) -> Option<usize> {
        let host = endpoint.rsplit_once(':').map(|(host, _)| host);
        self.addresses.iter().position(|address| host == Some(&address.ip().to_string()))
    }

    fn go_to(&mut self, node: usize) {
        if node != self.node {
            (self.node, self.connection) = (node, None);
        }
    }
}

/// Whether a reply, or a part of one, tells the client to ask another node.
fn redirects(frame: &Frame) -> bool {
    let code = frame.as_error().and_then(|error| error.split(' ').next());
    matches!(code, Some("MOVED" | "ASK" | "READONLY" | "REDIRECT"))
        || frame.as_elements().is_some_and(|parts| parts.iter().any(redirects))
}

/// The error that says what became of requests, if there is one; and whether they were refused for the sake of another one.
fn error_of(frames: &[Frame]) -> Option<(&str, bool)> {
    let first = frames.iter().find_map(Frame::as_error)?;
    // What became of a transaction is what its last command says. If that was refused for the sake of another command,
    // then that one has said why.
    let last = frames.last().and_then(Frame::as_error).unwrap_or(first);
    let is_refused = last.starts_with("EXECABORT");
    Some((if is_refused { first } else { last }, is_refused))
}

fn answer_of(error: &str, is_refused: bool) -> Answer {
    let answer = Answer::of_error(error);
    if is_refused { answer.of_refused() } else { answer }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// A node that hears that, and says something then.
    fn node(ip: &str, hears: String, says: String) -> SocketAddr {
        let listener = TcpListener::bind((ip, 0)).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("somebody comes");
            let mut heard = vec![0; hears.len()];
            stream.read_exact(&mut heard).expect("it asks");
            assert_eq!(String::from_utf8_lossy(&heard), hears);
            stream.write_all(says.as_bytes()).expect("it listens");
        });
        address
    }

    /// Asks a node that has given a key away for the moment, and then perhaps the one that has it; what it heard.
    fn ask_of_moved(requests: &[&str], says: &str) -> (Result<Vec<Frame>, Answer>, Caller) {
        let requests: Vec<Vec<String>> =
            requests.iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
        let bytes = |words: &Vec<String>| {
            let words = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
            format!("*{}\r\n{}", words.len(), words.collect::<String>())
        };
        let asked: String = requests.iter().map(bytes).collect();
        let asking = bytes(&vec!["ASKING".to_owned()]) + &asked;
        let target = node("127.0.0.2", asking, says.to_owned());
        let moved = format!("-ASK 7629 {target}\r\n").repeat(requests.len());
        let source = node("127.0.0.1", asked, moved);
        let mut caller = Caller::mobile(&[source, target], vec![0, 1], Random::new(1));
        // The nodes are on this machine, and a busy one takes its time.
        caller.patience = LONG_PATIENCE;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        (runtime.block_on(caller.ask(&requests)), caller)
    }

    #[test]
    #[ignore = "needs all of 127.0.0.0/8"]
    fn who_has_a_key_for_the_moment_is_asked_at_once() {
        let (answer, caller) = ask_of_moved(&["GET k"], "+OK\r\n$1\r\n7\r\n");
        let answer = answer.expect("it is there");
        assert_eq!(answer.iter().map(Frame::as_text).collect::<Vec<_>>(), [Some("7")]);
        assert_eq!(caller.node, 0, "only this once");
    }

    #[test]
    #[ignore = "needs all of 127.0.0.0/8"]
    fn what_is_watched_is_asked_of_one_node_only() {
        let (answer, _) = ask_of_moved(&["WATCH k", "GET k"], "+OK\r\n+OK\r\n$1\r\n7\r\n");
        assert_eq!(answer.expect_err("it is elsewhere"), Answer::Moved);
    }
}
