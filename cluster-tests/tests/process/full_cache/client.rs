//! A client that writes, reads and deletes generated items, and tallies every error and disconnection.

use std::io::{self, BufRead, Read, Write};

use nuthatch_harness::data::{Command, Form, Generator, Item, Mix, command, text};
use nuthatch_harness::{Connection, Server, first_error};
use nuthatch_proto::resp::Frame;

use super::tally::Tally;
use crate::memcached;

/// A pipeline ends with the item that takes it beyond so many bytes.
const PIPELINE_BYTES: usize = 128 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Data,
    Proxy,
    Memcached,
}

impl Port {
    fn connect(self, node: &Server) -> Connection {
        match self {
            Self::Data => node.connect(),
            Self::Proxy => node.connect_proxy(),
            Self::Memcached => memcached::connect(node),
        }
    }
}

/// How a client uses the node beside its writes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tenants {
    /// Each item goes to one of so many.
    pub(super) databases: usize,
    /// How often its TTL is then set.
    pub(super) renewals: usize,
}

impl Tenants {
    pub(super) const NONE: Self = Self { databases: 1, renewals: 0 };
}

pub(super) struct Client<'a> {
    pub(super) id: usize,
    pub(super) port: Port,
    node: &'a Server,
    connection: Connection,
    pub(super) generator: Generator,
    pub(super) tenants: Tenants,
    items_drawn: usize,
    tally: &'a Tally<'a>,
}

impl<'a> Client<'a> {
    pub(super) fn new(
        id: usize,
        node: &'a Server,
        port: Port,
        generator: Generator,
        tally: &'a Tally<'a>,
    ) -> Self {
        Self {
            id,
            port,
            node,
            connection: port.connect(node),
            generator,
            tenants: Tenants::NONE,
            items_drawn: 0,
            tally,
        }
    }

    /// Stores at least so many bytes under new keys.
    pub(super) fn write(&mut self, mix: &Mix, prefix: &str, bytes: usize) {
        let mut written = 0;
        while written < bytes {
            let end = bytes.min(written + PIPELINE_BYTES);
            let mut items = Vec::new();
            while written < end {
                self.items_drawn += 1;
                let item = self.generator.item(mix, format!("{prefix}:{}:{}", self.id, self.items_drawn));
                written += item.payload();
                items.push(item);
            }
            self.store(&items);
        }
    }

    /// Stores the items in one pipeline, and reads the last one.
    pub(super) fn store(&mut self, items: &[Item]) {
        let outcome =
            if self.port == Port::Memcached { self.store_memcached(items) } else { self.store_resp(items) };
        if let Err(error) = outcome {
            self.reconnect("pipeline", items.iter().map(Item::payload).sum(), &error);
        }
    }

    /// The replies, or `None` after a disconnection.
    pub(super) fn ask(&mut self, what: &str, size: usize, requests: &[Command]) -> Option<Vec<Frame>> {
        self.connection.ask_all(requests).inspect_err(|error| self.reconnect(what, size, error)).ok()
    }

    pub(super) fn report(&self, what: &str, size: usize, problem: &str) {
        self.tally
            .add(format!("{:?} port of {}, {what}: {problem:.140}", self.port, self.node.port), Some(size));
    }

    fn reconnect(&mut self, what: &str, size: usize, error: &io::Error) {
        self.report(what, size, &format!("disconnected: {error}"));
        assert_ne!(error.kind(), io::ErrorKind::WouldBlock, "the node does not answer");
        self.connection = self.port.connect(self.node);
    }

    fn store_resp(&mut self, items: &[Item]) -> io::Result<()> {
        let mut requests = Vec::new();
        let mut sent = Vec::new();
        for item in items {
            let mut commands = item.writes();
            let form = match self.generator.below(8) {
                0 => Form::Script,
                2.. if commands.len() == 1 => Form::Plain,
                _ => Form::Transaction,
            };
            if form != Form::Plain {
                commands.push(item.probe().0);
            }
            if self.tenants.databases > 1 {
                requests.push(command(&format!("SELECT {}", self.generator.below(self.tenants.databases))));
            }
            let first = requests.len();
            requests.append(&mut form.requests(&item.key, commands));
            sent.push((form, first..requests.len()));
            for renewal in 0..self.tenants.renewals {
                requests.push(command(&format!("EXPIRE {} {}", item.key, 100_000 + 1000 * renewal)));
            }
        }
        let writes = requests.len();
        let last = items.last().expect("an item");
        requests.push(last.read());
        if self.generator.below(8) == 0 {
            requests.push(command(&format!("UNLINK {}", items[0].key)));
        }
        if self.tenants.databases > 1 {
            requests.push(command("SELECT 0"));
        }
        let replies = self.connection.ask_all(&requests)?;
        for (item, (form, range)) in items.iter().zip(sent) {
            let replies = &replies[range];
            let is_whole = form == Form::Plain || last_number(replies) == Some(item.probe().1);
            if let Some(problem) = first_error(replies).or((!is_whole).then_some("half applied")) {
                self.report(&format!("{form:?} write of {:?}", item.data_type), item.size, problem);
            }
        }
        if let Some(error) = first_error(&replies[writes..]) {
            self.report(&requests[writes][0], last.size, error);
        }
        Ok(())
    }

    fn store_memcached(&mut self, items: &[Item]) -> io::Result<()> {
        let last = items.last().expect("an item");
        let requests =
            String::from_iter(items.iter().map(Item::memcached_write)) + &format!("mg {} v\r\n", last.key);
        self.connection.write_all(requests.as_bytes())?;
        for item in items {
            let reply = self.line()?;
            if reply != "STORED" {
                self.report("set", item.size, &reply);
            }
        }
        let reply = self.line()?;
        if reply == format!("VA {}", last.size) {
            let mut value = vec![0; last.size + 2];
            self.connection.read_exact(&mut value)?;
            if !value.starts_with(text(last.offset, last.size).as_bytes()) {
                self.report("mg", last.size, "another value");
            }
        } else if reply != "EN" {
            self.report("mg", last.size, &reply);
        }
        Ok(())
    }

    fn line(&mut self) -> io::Result<String> {
        (&mut self.connection).lines().next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    }
}

/// The reply of the last command in a transaction or script.
pub(super) fn last_number(replies: &[Frame]) -> Option<usize> {
    replies.last()?.as_elements()?.last()?.as_integer()?.try_into().ok()
}
