//! A server that parses and stores nothing: the least that a request can cost.
//!
//! It counts requests by their `*`, which redis-benchmark's keys never contain, and answers each with the same 64 bytes.

use std::io::{self, Read, Write};
use std::thread::sleep;
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};

const LISTENER: Token = Token(usize::MAX);

/// Lets requests accumulate. Otherwise each would cost a wakeup, which a busier server shares among several.
const COALESCE: Duration = Duration::from_micros(60);

/// Serves a loopback port until the process ends.
pub fn run(port: u16) -> io::Result<()> {
    let mut listener = TcpListener::bind(([127, 0, 0, 1], port).into())?;
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(256));
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let (mut clients, mut input) = (Vec::<Option<TcpStream>>::new(), vec![0; 16 * 1024]);
    let reply = format!("$64\r\n{:064}\r\n", 0);
    let replies = reply.repeat(input.len()).into_bytes();
    loop {
        sleep(COALESCE);
        poll.poll(&mut events, None)?;
        for event in &events {
            let Some(client) = clients.get_mut(event.token().0) else {
                while let Ok((mut client, _)) = listener.accept() {
                    client.set_nodelay(true)?;
                    poll.registry().register(&mut client, Token(clients.len()), Interest::READABLE)?;
                    clients.push(Some(client));
                }
                continue;
            };
            client.take_if(|client| match client.read(&mut input).map(|length| &input[..length]) {
                Ok([]) => true,
                Ok(read) if read.ends_with(b"PING\r\n") => client.write_all(b"+PONG\r\n").is_err(),
                Ok(read) => {
                    let count = read.iter().fold(0_u16, |count, &byte| count + u16::from(byte == b'*'));
                    client.write_all(&replies[..usize::from(count) * reply.len()]).is_err()
                }
                Err(error) => error.kind() != io::ErrorKind::WouldBlock,
            });
        }
    }
}
