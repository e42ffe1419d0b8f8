//! The requests that run together: decoded, looked up, their keys hashed.
//!
//! Where a batch is interrupted, what the window still held is decoded again. That is possible because decoding leaves
//! the bytes as they are, with one exception: the quotes of an inline request are taken off in place. Such a request is
//! therefore alone in its window.

use std::ops::Range;
use std::sync::Arc;

use nuthatch_acl::Renames;
use nuthatch_engine::{Awaited, NewScore, Sought};
use nuthatch_proto::command_table::{CommandSpec, DataCommand, Group, Handler, keys, lookup};
use nuthatch_proto::resp::{Args, Decoded, Decoder, Head, Limits, ProtocolError, Span};
use nuthatch_proto::slot::Slot;

use super::asked::{Asked, uses_keys};
use crate::admin::resolve::resolve;

/// How many requests run together: enough for the memory asked for to arrive, few enough to stay in the cache.
const WINDOW: usize = 32;

/// With so many keys a window is full: their cache lines must stay close until they are used.
const WINDOW_KEYS: usize = 256;

/// The most keys of one request that are prefetched.
const REQUEST_KEYS: usize = 4096;

/// The same for a script. Job queues declare a dozen keys, most of which are always cached or never used.
const SCRIPT_KEYS: usize = 4;

/// The window's memory is given back beyond this many arguments.
const SPANS_KEPT: usize = 4096;

/// One request of the window.
#[derive(Debug)]
pub(crate) struct Request {
    /// The command, if there is one of that name.
    pub(crate) spec: Option<&'static CommandSpec>,
    /// What the engine is to do, if nothing has to be asked about the command first.
    pub(super) plain: Option<DataCommand>,
    /// Whether it takes the same time however much data there is.
    pub(super) is_quick: bool,
    /// Whether it is a command on data that always has one key.
    pub(super) has_one_key: bool,
    /// The slot of its first key.
    pub(crate) slot: Slot,
    /// Where the next request begins.
    pub(crate) end: usize,
    /// The length of its encoding; 0 if that is not RESP, or not in the buffer.
    encoded: u32,
    first_span: u32,
    spans: u32,
}

impl Request {
    /// A request on its own, whose arguments are kept elsewhere.
    pub(super) fn alone(args: Args<'_>) -> Self {
        let asked = Asked::of(args);
        Self::new(&asked, asked.slot(args, |_, _| {}), 0..0, 0..0)
    }

    #[inline]
    fn new(asked: &Asked, slot: Slot, encoded: Range<usize>, spans: Range<usize>) -> Self {
        let place = |n: usize| u32::try_from(n).expect("a request's arguments stay below 4 GiB");
        let &Asked { spec, plain, is_quick, has_one_key, .. } = asked;
        let (first_span, spans) = (place(spans.start), place(spans.len()));
        let Range { start, end } = encoded;
        Self {
            spec,
            plain,
            is_quick,
            has_one_key,
            slot,
            end,
            encoded: (end - start) as u32,
            first_span,
            spans,
        }
    }

    /// The bytes that a short request came as, unless it is an inline one.
    #[inline]
    pub(super) fn encoding<'a>(&self, buffer: &'a [u8]) -> Option<&'a [u8]> {
        (self.encoded > 0).then(|| &buffer[self.end - self.encoded as usize..self.end])
    }

    /// Whether both are the same command, and one that has no subcommands.
    #[inline]
    pub(super) fn is_alike(&self, other: &Self) -> bool {
        let command = |spec: Option<&'static CommandSpec>| spec.map(std::ptr::from_ref);
        command(self.spec) == command(other.spec) && self.spec.is_some_and(|spec| spec.subcommands.is_empty())
    }

    /// The command that ran for a request with these arguments.
    #[inline]
    pub(super) fn command(&self, args: Args<'_>) -> Option<&'static CommandSpec> {
        match self.spec {
            Some(spec) if spec.subcommands.is_empty() => Some(spec),
            spec => resolve(spec, args).ok(),
        }
    }
}

/// What a command on sorted sets will do to the score of the last member it names.
#[inline]
fn new_score<'a>(spec: &CommandSpec, args: Args<'a>) -> NewScore<'a> {
    match (spec.handler, args.get(args.len().saturating_sub(2))) {
        (Handler::Data(DataCommand::ZAdd), Some(score)) => NewScore::To(score),
        (Handler::Data(DataCommand::ZIncrBy), Some(increment)) => NewScore::By(increment),
        _ => NewScore::Same,
    }
}

/// What ended the filling of a window.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Filled {
    /// The window is full, or wants to be run before more is decoded.
    More,
    /// The next request is not all there.
    Incomplete {
        /// Where it begins.
        end: usize,
    },
    /// The client broke the protocol behind the requests of the window.
    Broken(ProtocolError),
}

/// The requests that run together.
#[derive(Debug, Default)]
pub(crate) struct Window {
    spans: Vec<Span>,
    requests: Vec<Request>,
    /// The keys of the requests on data; of requests in a row on the same key, the first one's.
    keys: Vec<Awaited>,
    /// Whether a request is on a collection that finds its elements by name.
    has_elements: bool,
    /// How the latest request began, and what it asked for.
    latest: Option<(Head, Asked)>,
    /// Requests under these names count as unknown, and are resolved when they run.
    pub(crate) renames: Arc<Renames>,
}

impl Window {
    /// The requests.
    #[inline]
    pub(crate) fn requests(&self) -> &[Request] {
        &self.requests
    }

    /// A request's arguments.
    #[inline]
    pub(crate) fn args<'a>(&'a self, buffer: &'a [u8], request: &Request) -> Args<'a> {
        Args::new(buffer, &self.spans[request.first_span as usize..][..request.spans as usize])
    }

    /// What the requests on data will look for first.
    #[inline]
    pub(crate) fn keys(&self) -> &[Awaited] {
        &self.keys
    }

    /// The fields and members that the requests will look for, with their slots and keys.
    #[inline]
    pub(crate) fn elements<'a>(&'a self, buffer: &'a [u8]) -> impl Iterator<Item = Sought<'a>> {
        self.requests.iter().filter_map(move |request| {
            let spec = request.spec?;
            let args = self.args(buffer, request);
            let (element, score) = match spec.group {
                Group::Hash | Group::Set => (args.get(2)?, NewScore::Same),
                Group::SortedSet => (args.get(args.len() - 1)?, new_score(spec, args)),
                Group::Generic
                | Group::String
                | Group::Bitmap
                | Group::HyperLogLog
                | Group::List
                | Group::Geo
                | Group::PubSub
                | Group::Transactions
                | Group::Connection
                | Group::Server
                | Group::Scripting
                | Group::Stream
                | Group::Json
                | Group::Bloom
                | Group::Search
                | Group::Cluster => return None,
            };
            Some(Sought { slot: request.slot, key: args.get(1)?, element, score })
        })
    }

    /// Whether a request is on a collection that finds its elements by name.
    #[inline]
    pub(crate) fn has_elements(&self) -> bool {
        self.has_elements
    }

    /// The first key of a request and its slot, if the bytes are that request and nothing else. Nothing is kept: the request is
    /// decoded again when it runs.
    #[inline]
    pub(crate) fn only_key<'a>(&'a mut self, bytes: &'a mut [u8]) -> Option<(Slot, &'a [u8])> {
        if bytes.first() != Some(&b'*') {
            return None;
        }
        self.spans.clear();
        let mut decoder = Decoder::default();
        let limits = Limits::default();
        let (spec, end) = if let Some((head, asked)) = &self.latest
            && let Some(end) = decoder.decode_like(head, bytes, 0, &limits, &mut self.spans)
        {
            (asked.spec, end)
        } else if let Ok(Decoded::Request { end }) = decoder.decode(bytes, 0, &limits, &mut self.spans) {
            (lookup(Args::new(bytes, &self.spans).get(0)?), end)
        } else {
            return None;
        };
        let spec = spec.filter(|spec| end == bytes.len() && uses_keys(spec))?;
        let args = Args::new(bytes, &self.spans);
        let key = args.get(spec.first_key().or_else(|| keys(spec, args).ok()?.next())?)?;
        Some((Slot::of_key(key), key))
    }

    /// Decodes requests from `buffer[start..]` in place of those it held; `prefetch` is told of their keys, and may decline them.
    pub(crate) fn fill(
        &mut self,
        buffer: &mut [u8],
        mut start: usize,
        decoder: &mut Decoder,
        limits: &Limits,
        prefetch: impl Fn(Slot, &[u8]) -> Option<Awaited>,
    ) -> Filled {
        self.requests.clear();
        self.keys.clear();
        self.has_elements = false;
        self.spans.clear();
        self.spans.shrink_to(SPANS_KEPT);
        // What a client may send depends on whether it has authenticated, which the next request may change.
        let room = if limits.authenticated { WINDOW } else { 1 };
        if !limits.authenticated {
            self.latest = None;
        }
        while self.requests.len() < room && self.keys.len() < WINDOW_KEYS {
            let Some(&first) = buffer.get(start) else { return Filled::Incomplete { end: start } };
            let inline = first != b'*';
            if inline && !self.requests.is_empty() {
                return Filled::More;
            }
            let found = self.spans.len();
            if let Some((head, asked)) = &self.latest
                && let Some(end) = decoder.decode_like(head, buffer, start, limits, &mut self.spans)
            {
                let asked = *asked;
                self.push(&asked, buffer, found, start..end, &prefetch);
                start = end;
                continue;
            }
            match decoder.decode(buffer, start, limits, &mut self.spans) {
                Ok(Decoded::Request { end }) => {
                    let args = Args::new(buffer, &self.spans[found..]);
                    let asked = if self.renames.affects(args) { Asked::UNKNOWN } else { Asked::of(args) };
                    let head = Head::of(buffer, start, &self.spans[found..]).filter(|_| asked.is_general());
                    self.latest = head.map(|head| (head, asked));
                    // Quotes have been taken off in place.
                    let encoded = if inline { end..end } else { start..end };
                    self.push(&asked, buffer, found, encoded, &prefetch);
                    start = end;
                }
                Ok(Decoded::Nothing { end }) => start = end,
                Ok(Decoded::Incomplete { .. }) => {
                    // The batch may be interrupted before it gets here, and then decoding begins again further in
                    // front, where what the decoder remembers of this request means nothing.
                    if !self.requests.is_empty() {
                        decoder.reset();
                    }
                    return Filled::Incomplete { end: start };
                }
                Err(error) => return Filled::Broken(error),
            }
            if inline && !self.requests.is_empty() {
                return Filled::More;
            }
        }
        Filled::More
    }

    #[inline(always)]
    fn push(
        &mut self,
        asked: &Asked,
        buffer: &[u8],
        found: usize,
        encoded: Range<usize>,
        prefetch: &impl Fn(Slot, &[u8]) -> Option<Awaited>,
    ) {
        let slot = asked.slot(Args::new(buffer, &self.spans[found..]), |slot, key| {
            if let Some(key) = prefetch(slot, key)
                && self.keys.last() != Some(&key)
            {
                self.keys.push(key);
            }
        });
        if asked.has_more_keys {
            let args = Args::new(buffer, &self.spans[found..]);
            prefetch_more_keys(&mut self.keys, asked, args, prefetch);
        }
        self.has_elements |= asked.has_elements;
        self.requests.push(Request::new(asked, slot, encoded, found..self.spans.len()));
    }
}

#[inline(never)]
fn prefetch_more_keys(
    keys: &mut Vec<Awaited>,
    asked: &Asked,
    args: Args<'_>,
    prefetch: &impl Fn(Slot, &[u8]) -> Option<Awaited>,
) {
    let is_script = asked.spec.is_some_and(|spec| matches!(spec.handler, Handler::Script(_)));
    for key in asked.more_keys(args).take(if is_script { SCRIPT_KEYS } else { REQUEST_KEYS }) {
        let Some(key) = prefetch(Slot::of_key(key), key) else { break };
        keys.push(key);
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::{Engine, EngineOptions};

    use super::*;

    fn awaited(slot: Slot, key: &[u8]) -> Option<Awaited> {
        Some(
            Engine::new(EngineOptions { databases: 1, in_cluster: false, hash_seed: 5 })
                .prefetch(0, slot, key),
        )
    }

    fn fill(window: &mut Window, bytes: &str, limits: &Limits) -> (Filled, Vec<String>) {
        let mut buffer = bytes.as_bytes().to_vec();
        let filled = window.fill(&mut buffer, 0, &mut Decoder::default(), limits, awaited);
        let texts = window.requests().iter().map(|request| {
            let words = window.args(&buffer, request).iter().map(|a| String::from_utf8_lossy(a).into_owned());
            words.collect::<Vec<_>>().join(" ")
        });
        (filled, texts.collect())
    }

    #[track_caller]
    fn check(bytes: &str, filled: Filled, requests: &[&str]) {
        let mut window = Window::default();
        assert_eq!(
            fill(&mut window, bytes, &Limits::default()),
            (filled, requests.iter().map(|&r| r.to_owned()).collect())
        );
    }

    #[test]
    fn a_window_holds_what_is_complete() {
        let ping = "*1\r\n$4\r\nPING\r\n";
        check(&ping.repeat(2), Filled::Incomplete { end: 28 }, &["PING", "PING"]);
        check(&format!("{ping}*1\r\n$4"), Filled::Incomplete { end: 14 }, &["PING"]);
        check(&format!("{ping}*1\r\n!"), Filled::Incomplete { end: 14 }, &["PING"]);
        check(&ping.repeat(WINDOW + 1), Filled::More, &["PING"; WINDOW]);
    }

    #[test]
    fn what_is_decoded_again_reads_the_same() {
        let ping = "*1\r\n$4\r\nPING\r\n";
        let mut buffer = format!("{ping}{ping}*2\r\n$3\r\nGET\r\n$9\r\nabc").into_bytes();
        let (mut window, mut decoder, limits) = (Window::default(), Decoder::default(), Limits::default());
        let mut fill = |start| window.fill(&mut buffer, start, &mut decoder, &limits, awaited);
        assert_eq!(fill(0), Filled::Incomplete { end: 28 });
        // Interrupted after the first.
        assert_eq!(fill(14), Filled::Incomplete { end: 28 });
        assert_eq!(fill(28), Filled::Incomplete { end: 28 });
        buffer.extend_from_slice(b"defghi\r\n");
        let filled = window.fill(&mut buffer, 28, &mut decoder, &limits, awaited);
        assert_eq!(filled, Filled::Incomplete { end: buffer.len() });
        let words = window.args(&buffer, &window.requests()[0]);
        assert_eq!(words.iter().collect::<Vec<_>>(), [&b"GET"[..], b"abcdefghi"]);
    }

    #[test]
    fn sorted_sets_are_told_what_score_a_member_gets() {
        let (mut window, mut buffer) = (Window::default(), Vec::new());
        for request in ["ZADD z NX 1.5 a", "ZINCRBY z 2 b", "ZREM z c", "ZADD z d", "HGET h f", "GET k"] {
            let words: Vec<_> = request.split(' ').collect();
            buffer.extend(format!("*{}\r\n", words.len()).bytes());
            words.iter().for_each(|word| buffer.extend(format!("${}\r\n{word}\r\n", word.len()).bytes()));
        }
        let _ = window.fill(&mut buffer, 0, &mut Decoder::default(), &Limits::default(), awaited);
        let text = |text| String::from_utf8_lossy(text).into_owned();
        let sought = window.elements(&buffer).map(|sought| match sought.score {
            NewScore::Same => text(sought.element),
            NewScore::To(score) => text(sought.element) + "=" + &text(score),
            NewScore::By(score) => text(sought.element) + "+" + &text(score),
        });
        assert_eq!(sought.collect::<Vec<_>>(), ["a=1.5", "b+2", "c", "d=z", "f"]);
    }

    #[test]
    fn the_keys_of_a_script_are_prefetched() {
        let eval = "*6\r\n$4\r\nEVAL\r\n$0\r\n\r\n$1\r\n2\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n";
        let mut window = Window::default();
        fill(&mut window, eval, &Limits::default());
        assert_eq!(window.keys(), [b"a", b"b"].map(|key| awaited(Slot::of_key(key), key).unwrap()));
        assert_eq!(window.only_key(&mut eval.as_bytes().to_vec()), Some((Slot::of_key(b"a"), &b"a"[..])));
    }

    #[test]
    fn only_an_array_keeps_its_encoding() {
        let get = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
        for (input, expected) in [
            (format!("\r\n*0\r\n{get}{get}"), vec![Some(get.as_bytes()); 2]),
            ("*0\r\nGET \"k\\r\\nFLUSHALL\"\r\n".to_owned(), vec![None]),
        ] {
            let mut window = Window::default();
            let mut buffer = input.into_bytes();
            let _ = window.fill(&mut buffer, 0, &mut Decoder::default(), &Limits::default(), awaited);
            assert_eq!(
                Vec::from_iter(window.requests().iter().map(|request| request.encoding(&buffer))),
                expected
            );
        }
    }

    #[test]
    fn an_inline_request_is_alone() {
        let ping = "*1\r\n$4\r\nPING\r\n";
        check("\r\nGET \"a b\"\r\nPING\r\n", Filled::More, &["GET a b"]);
        check(&format!("{ping}GET a\r\n"), Filled::More, &["PING"]);
    }

    #[test]
    fn a_stranger_has_one_request_in_a_window() {
        let limits = Limits { authenticated: false, ..Limits::default() };
        let ping = "*1\r\n$4\r\nPING\r\n";
        assert_eq!(
            fill(&mut Window::default(), &ping.repeat(3), &limits),
            (Filled::More, vec!["PING".to_owned()])
        );
    }

    #[test]
    fn what_breaks_the_protocol_comes_after_what_did_not() {
        check(
            "*1\r\n$4\r\nPING\r\n*1\r\n:4\r\n",
            Filled::Broken(ProtocolError::ExpectedBulk { got: b':' }),
            &["PING"],
        );
    }
}
