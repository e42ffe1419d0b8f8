//! An application that reads keys and stores each miss, over RESP or memcached's text protocol.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use nuthatch_harness::{TIMEOUT, wait_for};
use nuthatch_proto::resp::encode_request;

use crate::server::{Server, ServerSpec};

pub(super) const MEMCACHED: &str = "memcached";

/// memcached with one thread, and so many MiB for its items.
pub(super) fn memcached(megabytes: usize) -> ServerSpec {
    ServerSpec::new(MEMCACHED, MEMCACHED)
        .with(&format!("-l 127.0.0.1 -p {{port}} -u nobody -t 1 -m {megabytes}"))
}

/// A key, with the value that the application would store.
pub(crate) struct Item<'a> {
    pub(crate) key: String,
    pub(crate) value: &'a [u8],
    /// In seconds; 0 for none.
    pub(crate) ttl: u32,
}

/// Reads each client's items in one pipeline, checks each hit and stores each miss. Returns the number of misses.
pub(super) fn look_up(clients: &mut [Client], items: &[Vec<Item<'_>>]) -> io::Result<usize> {
    for (client, items) in clients.iter_mut().zip(items) {
        client.send_reads(items)?;
    }
    let mut stored = Vec::new();
    for (client, items) in clients.iter_mut().zip(items) {
        let mut requests = Vec::new();
        let mut misses = 0;
        for item in items {
            if !client.is_hit(item.value)? {
                client.encode_write(&mut requests, item);
                misses += 1;
            }
        }
        client.stream.get_mut().write_all(&requests)?;
        stored.push(misses);
    }
    for (client, &misses) in clients.iter_mut().zip(&stored) {
        client.await_writes(misses)?;
    }
    Ok(stored.iter().sum())
}

/// Stores each client's items in one pipeline.
pub(crate) fn store(clients: &mut [Client], items: &[Vec<Item<'_>>]) -> io::Result<()> {
    for (client, items) in clients.iter_mut().zip(items) {
        let mut requests = Vec::new();
        for item in items {
            client.encode_write(&mut requests, item);
        }
        client.stream.get_mut().write_all(&requests)?;
    }
    clients.iter_mut().zip(items).try_for_each(|(client, items)| client.await_writes(items.len()))
}

pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    is_memcached: bool,
}

impl Client {
    pub(super) fn connect(server: &Server) -> io::Result<Self> {
        Self::connect_at(server, server.port, server.name == MEMCACHED)
    }

    pub(crate) fn connect_at(server: &Server, port: u16, is_memcached: bool) -> io::Result<Self> {
        let stream =
            wait_for(|| TcpStream::connect(("127.0.0.1", port))).map_err(|_| server.error(&server.log()))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { stream: BufReader::with_capacity(1 << 16, stream), is_memcached })
    }

    /// The bytes of the keys and values that the server holds of these.
    pub(super) fn held_bytes(&mut self, items: &[Item<'_>]) -> io::Result<usize> {
        self.send_reads(items)?;
        let mut bytes = 0;
        for item in items {
            if self.is_hit(item.value)? {
                bytes += item.key.len() + item.value.len();
            }
        }
        Ok(bytes)
    }

    pub(super) fn count_keys(&mut self) -> io::Result<f64> {
        let (request, prefix) =
            if self.is_memcached { ("stats\r\n", "STAT curr_items ") } else { ("DBSIZE\r\n", ":") };
        self.stream.get_mut().write_all(request.as_bytes())?;
        loop {
            if let Some(count) = self.line()?.strip_prefix(prefix) {
                return count.parse().map_err(io::Error::other);
            }
        }
    }

    /// Sets `maxmemory`, or memcached's limit for items.
    pub(super) fn set_limit(&mut self, megabytes: usize) -> io::Result<()> {
        let request = if self.is_memcached {
            format!("cache_memlimit {megabytes}\r\n")
        } else {
            format!("CONFIG SET maxmemory {megabytes}mb\r\n")
        };
        self.stream.get_mut().write_all(request.as_bytes())?;
        let reply = self.line()?;
        if reply.ends_with("OK") {
            Ok(())
        } else {
            Err(io::Error::other(format!("the new limit got {reply}")))
        }
    }

    fn send_reads(&mut self, items: &[Item<'_>]) -> io::Result<()> {
        let mut requests = Vec::new();
        for Item { key, .. } in items {
            if self.is_memcached {
                write!(requests, "get {key}\r\n")?;
            } else {
                encode_request(&mut requests, &["GET", key]);
            }
        }
        self.stream.get_mut().write_all(&requests)
    }

    fn encode_write(&self, out: &mut Vec<u8>, Item { key, value, ttl }: &Item<'_>) {
        if self.is_memcached {
            out.extend(
                [format!("set {key} 0 {ttl} {}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat(),
            );
        } else if *ttl == 0 {
            encode_request(out, &[&b"SET"[..], key.as_bytes(), value]);
        } else {
            encode_request(out, &[&b"SET"[..], key.as_bytes(), value, b"EX", ttl.to_string().as_bytes()]);
        }
    }

    fn await_writes(&mut self, count: usize) -> io::Result<()> {
        for _ in 0..count {
            let reply = self.line()?;
            if reply != "+OK" && reply != "STORED" {
                return Err(io::Error::other(format!("a write got {reply}")));
            }
        }
        Ok(())
    }

    fn is_hit(&mut self, expected: &[u8]) -> io::Result<bool> {
        if matches!(&*self.line()?, "$-1" | "END") {
            return Ok(false);
        }
        let end: &[u8] = if self.is_memcached { b"\r\nEND\r\n" } else { b"\r\n" };
        let mut value = vec![0; expected.len() + end.len()];
        self.stream.read_exact(&mut value)?;
        if value.strip_suffix(end) == Some(expected) {
            Ok(true)
        } else {
            Err(io::Error::other("a key has a wrong value"))
        }
    }

    fn line(&mut self) -> io::Result<String> {
        self.stream.by_ref().lines().next().ok_or(io::ErrorKind::UnexpectedEof)?
    }
}
