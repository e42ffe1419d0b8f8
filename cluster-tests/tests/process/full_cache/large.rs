//! Requests that need nearly a tenth of the limit, which must succeed, or nearly a third, which may be refused as a whole.
//!
//! Any key may be evicted between two requests, so a reply is compared only with others of its own transaction.

use nuthatch_harness::data::{Command, DataType, Form, Generator, Item, command};
use nuthatch_harness::first_error;
use nuthatch_proto::resp::Frame;

use super::client::{Client, Port, last_number};

/// Long enough that the server's overhead per element is within the margin of [`plan`].
const ELEMENT_BYTES: usize = 4000;

/// Builds a list in the Lua heap after its first write, and stores it.
const GENERATE: &str = "local elements, padding = {}, string.rep('x', ARGV[2] - 8)
    redis.call('SET', KEYS[1], 1)
    for i = 1, tonumber(ARGV[1]) do elements[i] = i .. padding end
    for _, element in ipairs(elements) do redis.call('RPUSH', KEYS[2], element) end
    return {redis.call('LLEN', KEYS[2])}";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    /// Stores a string and reads it, on any port.
    Page,
    /// Takes a whole list with one `LPOP`.
    Pop,
    /// Stores an item atomically.
    Store(Form),
    /// Reads and deletes a list atomically.
    Drain(Form),
    /// Copies a sorted set in a transaction.
    Union,
    /// Runs [`GENERATE`].
    Generate,
}

impl Work {
    /// How often the data counts: in the request, the store, the reply, the log, and the Lua heap or working memory.
    fn copies(self) -> usize {
        match self {
            Self::Pop => 2,
            Self::Drain(form) => 2 + usize::from(form == Form::Script),
            Self::Union | Self::Generate => 3,
            Self::Store(form) => 3 + usize::from(form == Form::Script),
            Self::Page => 4,
        }
    }

    fn types(self) -> &'static [DataType] {
        use DataType::{ExpiringHash, Hash, List, Set, SortedSet, Stream, String};
        match self {
            Self::Page => &[String],
            Self::Pop | Self::Drain(_) | Self::Generate => &[List],
            Self::Union => &[SortedSet],
            Self::Store(_) => &[String, Hash, ExpiringHash, List, Set, SortedSet, Stream],
        }
    }
}

pub(super) struct Request {
    /// The ID of the client that sends it.
    pub(super) client: usize,
    work: Work,
    item: Item,
    may_be_refused: bool,
}

/// Every kind of request at both sizes, spread over the clients.
pub(super) fn plan(generator: &mut Generator, clients: &[Client<'_>], limit: usize) -> Vec<Request> {
    let mut planned = Vec::from_iter(clients.iter().map(|client| (client.id, Work::Page, 10)));
    let resp = Vec::from_iter(
        clients.iter().filter(|client| client.port != Port::Memcached).map(|client| client.id),
    );
    planned.extend(resp.iter().map(|&client| (client, Work::Pop, 10)));
    let forms = [Form::Transaction, Form::Script];
    for work in [forms.map(Work::Store), forms.map(Work::Drain), [Work::Union, Work::Generate]].concat() {
        planned.extend([10, 3].map(|divisor| (generator.pick(&resp), work, divisor)));
    }
    generator.shuffle(&mut planned);

    let mut requests = Vec::new();
    for (number, (client, work, divisor)) in planned.into_iter().enumerate() {
        let elements = limit / divisor * 85 / 100 / work.copies() / ELEMENT_BYTES;
        let item = Item {
            key: format!("{{history:large:{number}}}"),
            data_type: generator.pick(work.types()),
            size: elements * ELEMENT_BYTES,
            elements,
            offset: number,
        };
        requests.push(Request { client, work, item, may_be_refused: divisor < 10 });
    }
    requests
}

impl Request {
    /// Writes the collection that the request reads, in small commands with a call of `pace` after each.
    pub(super) fn prepare(&self, client: &mut Client<'_>, pace: impl Fn()) {
        if !matches!(self.work, Work::Pop | Work::Drain(_) | Work::Union) {
            return;
        }
        for write in self.item.writes() {
            let name = write[0].clone();
            let size = write.iter().map(|word| word.len()).sum();
            if let Some(error) = client.ask(&name, size, &[write]).as_deref().and_then(first_error) {
                client.report(&name, size, error);
            }
            pace();
        }
    }

    pub(super) fn send(&self, client: &mut Client<'_>) {
        if client.port == Port::Memcached {
            return client.store(std::slice::from_ref(&self.item));
        }
        let size = self.item.size;
        let bound = if self.may_be_refused { "third" } else { "tenth" };
        let what = format!("{:?} of {:?} within a {bound}", self.work, self.item.data_type);
        let Some(replies) = client.ask(&what, size, &self.requests()) else { return };
        if let Some(error) = first_error(&replies) {
            let marker = client.ask(&what, size, &[command(&format!("EXISTS {}begun", self.item.key))]);
            let has_run = replies.last().and_then(Frame::as_elements).is_some();
            if has_run || marker == Some(vec![Frame::Integer(1)]) {
                client.report(&what, size, &format!("failed after its first write: {error}"));
            } else if !self.may_be_refused || !error.contains("memory") {
                client.report(&what, size, error);
            }
        } else if !self.is_whole(&replies) {
            client.report(&what, size, "half applied, or an incomplete reply");
        }
    }

    /// An atomic request first sets a marker, which shows after an error whether it had begun.
    fn requests(&self) -> Vec<Command> {
        let Item { key, elements, .. } = &self.item;
        let parse = |lines: String| Vec::from_iter(lines.split("; ").map(command));
        let (form, mut commands) = match self.work {
            Work::Page => return [self.item.writes(), vec![self.item.read()]].concat(),
            Work::Pop => return parse(format!("LPOP {key} {elements}")),
            Work::Generate => {
                let mut request = command(&format!("EVAL 2 {key}begun {key} {elements} {ELEMENT_BYTES}"));
                request.insert(1, GENERATE.into());
                return vec![request];
            }
            Work::Store(form) => (form, [self.item.writes(), vec![self.item.probe().0]].concat()),
            Work::Drain(form) => {
                (form, parse(format!("LLEN {key}; LRANGE {key} 0 -1; DEL {key}; EXISTS {key}")))
            }
            Work::Union => (
                Form::Transaction,
                parse(format!("ZCARD {key}; ZUNIONSTORE {key}copy 1 {key}; ZCARD {key}copy")),
            ),
        };
        commands.insert(0, command(&format!("SET {key}begun 1")));
        form.requests(key, commands)
    }

    fn is_whole(&self, replies: &[Frame]) -> bool {
        let results = replies.last().and_then(Frame::as_elements).unwrap_or_default();
        let is_element = |frame: &Frame| frame.as_bytes().is_some_and(|bytes| bytes.len() == ELEMENT_BYTES);
        match self.work {
            Work::Page => replies[1].as_bytes().is_none_or(|page| page.len() == self.item.size),
            Work::Store(_) | Work::Generate => last_number(replies) == Some(self.item.probe().1),
            Work::Pop => results.iter().all(is_element),
            Work::Drain(_) => {
                matches!(results, [_, Frame::Integer(len), Frame::Array(list), _, Frame::Integer(0)]
                if list.len() as i64 == *len && list.iter().all(is_element))
            }
            Work::Union => matches!(results, [_, source, stored, copy] if source == stored && source == copy),
        }
    }
}
