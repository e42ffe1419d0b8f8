//! MIGRATE: keys to another server, by its RESTORE.
//!
//! The connection waits while the other server answers, and nobody else does: no lock is held. Each key is copied, sent
//! and, once the other server has it, deleted here, unless it changed in between; then it is sent again, over what the
//! first time left there. A key is never deleted here before the other server said that it has it.
//!
//! Source: Redis documentation of MIGRATE.

use std::io;
use std::time::Duration;

use nuthatch_engine::{Conflict, Engine, Parcel, Refused, Turn};
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;
use nuthatch_tls::Connector;
use tokio::time::timeout;

use super::thread::Thread;
use super::wait::wait_for_scripts;
use crate::admin::{NOT_INTEGER, SYNTAX_ERROR, text};
use crate::state::deferral::Blocker;
use crate::state::session::Session;
use crate::sys::memory::Exempt;
use crate::sys::{clock, headroom};
use crate::transport::outgoing::{self, Connection};

/// How often a key that changes meanwhile is sent.
const ATTEMPTS: usize = 16;

/// The longest line the other server may answer with.
const LINE_MAX: usize = 64 * 1024;

/// Why keys could not be moved; the reply's text.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Bad(&'static str),
    #[error("IOERR error or timeout connecting to the client")]
    Connecting,
    #[error("IOERR error or timeout writing to target instance")]
    Writing,
    #[error("IOERR error or timeout reading to target instance")]
    Reading,
    #[error("ERR Target instance replied with error: {0}")]
    Refused(String),
    #[error("{0}")]
    NotHere(String),
    #[error("ERR key changes faster than it can be sent to the target instance")]
    Restless,
    #[error(
        "ERR A failover is in progress: the key remains in this shard and may also exist at the \
         target instance"
    )]
    Demoted,
    #[error("BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.")]
    Reserved(Conflict),
}

impl Failure {
    /// Redis connects without waiting: that the other side refuses shows when the first request is written.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the kinds of errors are open: others may come")]
    fn of_connecting(kind: io::ErrorKind) -> Self {
        use io::ErrorKind as E;
        match kind {
            E::ConnectionRefused | E::ConnectionReset | E::HostUnreachable => Self::Writing,
            _ => Self::Connecting,
        }
    }
}

/// What the command says.
struct Order<'a> {
    host: String,
    /// As C's `atoi` reads it; none if that is negative.
    port: Option<u16>,
    db: i64,
    limit: Duration,
    keys: Args<'a>,
    copy: bool,
    replace: bool,
    auth: Option<(Option<&'a [u8]>, &'a [u8])>,
}

impl<'a> Order<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Failure> {
        let number = |at: usize| {
            let number = std::str::from_utf8(args.at(at)).ok().and_then(|text| text.parse::<i64>().ok());
            number.ok_or(Failure::Bad(NOT_INTEGER))
        };
        let (mut copy, mut replace, mut auth, mut keys) = (false, false, None, args.skip(3).take(1));
        let mut at = 6;
        while at < args.len() {
            let is = |word: &str| args.at(at).eq_ignore_ascii_case(word.as_bytes());
            let more = args.len() - at - 1;
            if is("COPY") {
                copy = true;
            } else if is("REPLACE") {
                replace = true;
            } else if is("AUTH") && more >= 1 {
                auth = Some((None, args.at(at + 1)));
                at += 1;
            } else if is("AUTH2") && more >= 2 {
                auth = Some((Some(args.at(at + 1)), args.at(at + 2)));
                at += 2;
            } else if is("KEYS") {
                if !args.at(3).is_empty() {
                    return Err(Failure::Bad(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                keys = args.skip(at + 1);
                break;
            } else {
                return Err(Failure::Bad(SYNTAX_ERROR));
            }
            at += 1;
        }
        let milliseconds = u64::try_from(number(5)?).ok().filter(|&milliseconds| milliseconds > 0);
        Ok(Self {
            host: text(args.at(1)),
            port: port(args.at(2)),
            db: number(4)?,
            limit: Duration::from_millis(milliseconds.unwrap_or(1000)),
            keys,
            copy,
            replace,
            auth,
        })
    }
}

/// Redis reads a port with `atoi` and gives its lowest 16 bits to the system.
fn port(text: &[u8]) -> Option<u16> {
    let text = text.trim_ascii_start();
    if text.first() == Some(&b'-') {
        return None;
    }
    let digits = text.strip_prefix(b"+").unwrap_or(text).iter().take_while(|byte| byte.is_ascii_digit());
    Some(digits.fold(0_u16, |port, digit| port.wrapping_mul(10).wrapping_add(u16::from(digit - b'0'))))
}

/// The other server.
struct Target {
    connection: Connection,
    limit: Duration,
}

impl Target {
    async fn connect(order: &Order<'_>, tls: Option<Connector>) -> Result<Self, Failure> {
        let port = order.port.ok_or(Failure::Connecting)?;
        let connecting = timeout(order.limit, Connection::open(&order.host, port, tls.as_ref()));
        let connected = connecting.await.map_err(|_elapsed| Failure::Connecting)?;
        let connection = connected.map_err(|error| Failure::of_connecting(error.kind()))?;
        let mut target = Self { connection, limit: order.limit };
        if let Some((user, password)) = order.auth {
            target.ask(&outgoing::login(user, password)).await?;
        }
        if order.db != 0 {
            target.ask(&outgoing::request(&["SELECT", &order.db.to_string()])).await?;
        }
        Ok(target)
    }

    /// Sends a command whose answer is one line, and waits for it.
    async fn ask(&mut self, request: &[u8]) -> Result<(), Failure> {
        let writing = timeout(self.limit, self.connection.stream.send(request)).await;
        writing.ok().and_then(Result::ok).ok_or(Failure::Writing)?;
        let reading = timeout(self.limit, self.connection.line(LINE_MAX)).await;
        match reading.ok().and_then(Result::ok).and_then(<[u8]>::split_first) {
            Some((b'+', _)) => Ok(()),
            Some((b'-', error)) => Err(Failure::Refused(text(error.trim_ascii_end()))),
            _ => Err(Failure::Reading),
        }
    }
}

/// Runs the command.
pub(crate) async fn migrate(thread: &Thread, session: &Session, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    match run(thread, session, args).await {
        Ok(true) => reply.ok(),
        Ok(false) => reply.simple("NOKEY"),
        Err(failure) => reply.error(&failure.to_string()),
    }
}

/// Whether any of the keys was there.
async fn run(thread: &Thread, session: &Session, args: Args<'_>) -> Result<bool, Failure> {
    let order = Order::parse(args)?;
    let (mut target, mut refused) = (None, None);
    for key in order.keys.iter() {
        match move_key(thread, session, &order, &mut target, key).await {
            Ok(()) => {}
            // The other server does not want this key; the others go all the same, as in Redis.
            Err(refusal @ Failure::Refused(_)) if target.is_some() => refused = refused.or(Some(refusal)),
            Err(failure) => return Err(refused.unwrap_or(failure)),
        }
    }
    refused.map_or(Ok(target.is_some()), Err)
}

/// Moves one key, if it is there; the first such connects.
async fn move_key(
    thread: &Thread,
    session: &Session,
    order: &Order<'_>,
    target: &mut Option<Target>,
    key: &[u8],
) -> Result<(), Failure> {
    let mut replace = order.replace;
    let mut attempts = 0..ATTEMPTS;
    while let Some(mut packed) = pack_when_free(thread, session, key).await? {
        let Some(parcel) = packed.parcel.as_ref().filter(|_| attempts.next().is_some()) else {
            return Err(Failure::Restless);
        };
        let connected = match target {
            Some(connected) => connected,
            None => target.insert(Target::connect(order, thread.node.tls.cluster_connector()).await?),
        };
        send(thread, connected, key, parcel, replace).await?;
        if order.copy {
            break;
        }
        let _turn = turn_as_primary(thread)?;
        let mut scratch = thread.scratch.borrow_mut();
        let mut cx = scratch.engine.context(thread, clock::now());
        if packed.parcel.take().is_some_and(|parcel| thread.node.engine.deliver(&mut cx, parcel)) {
            break;
        }
        // It changed on the way: what is there now is our own older copy.
        replace = true;
    }
    Ok(())
}

/// A turn in which keys may be deleted: another node may have taken over while the other server was waited for.
fn turn_as_primary(thread: &Thread) -> Result<Turn<'_>, Failure> {
    let (turn, node) = (thread.seat.turn(), &thread.node);
    let is_demoted =
        node.engine.is_passive() || node.engine.is_frozen() || node.pause.is_switching(clock::now());
    if is_demoted { Err(Failure::Demoted) } else { Ok(turn) }
}

/// A parcel on its way. Unless it is delivered the key stays, also if the client that sends it is cut off meanwhile: else
/// the key would be watched for good.
struct Packed<'a> {
    engine: &'a Engine,
    parcel: Option<Parcel>,
}

impl Drop for Packed<'_> {
    fn drop(&mut self) {
        if let Some(parcel) = self.parcel.take() {
            self.engine.keep(parcel);
        }
    }
}

async fn pack_when_free<'a>(
    thread: &'a Thread,
    session: &Session,
    key: &[u8],
) -> Result<Option<Packed<'a>>, Failure> {
    loop {
        match pack(thread, session, key) {
            Err(Failure::Reserved(conflict))
                if wait_for_scripts(thread, Blocker::Conflict(conflict)).await => {}
            packed => return packed,
        }
    }
}

/// Copies a key, if it is there.
fn pack<'a>(thread: &'a Thread, session: &Session, key: &[u8]) -> Result<Option<Packed<'a>>, Failure> {
    let slot = Slot::of_key(key);
    let _turn = turn_as_primary(thread)?;
    let mut scratch = thread.scratch.borrow_mut();
    let mut cx = scratch.engine.context(thread, clock::now());
    let _reserved = headroom::scope();
    cx.memory = &|bytes| headroom::reserve(bytes, headroom::SHORT_WAIT).is_ok();
    // Otherwise every migrated key would look recently used.
    cx.no_touch = true;
    if !thread.node.engine.can_pack(&mut cx, session.db, slot, key) {
        return Err(Failure::Bad("OOM the key is too large to copy in the memory available to the server"));
    }
    let packed = thread.node.engine.pack(&mut cx, session.db, slot, key);
    let failure = |refused: Refused| {
        cx.take_conflict().map_or_else(|| Failure::NotHere(format!("ERR {refused}")), Failure::Reserved)
    };
    let parcel = packed.map_err(failure)?;
    Ok(parcel.map(|parcel| Packed { engine: &thread.node.engine, parcel: Some(parcel) }))
}

async fn send(
    thread: &Thread,
    target: &mut Target,
    key: &[u8],
    parcel: &Parcel,
    replace: bool,
) -> Result<(), Failure> {
    let _copies = Exempt::new(parcel.payload.capacity() + parcel.payload.len());
    let now = thread.node.time();
    let left = parcel.deadline.map_or(0, |deadline| deadline.0.saturating_sub(now.0).max(1)).to_string();
    let command: &[u8] = if thread.node.in_cluster() { b"RESTORE-ASKING" } else { b"RESTORE" };
    let history = parcel.restore_option.map(|(option, number)| (option, number.to_string()));
    let mut words = vec![command, key, left.as_bytes(), &parcel.payload];
    words.extend(replace.then_some(&b"REPLACE"[..]));
    words.extend(history.iter().flat_map(|(option, number)| [option.as_bytes(), number.as_bytes()]));
    target.ask(&outgoing::request(&words)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_as_atoi_reads_them() {
        for (text, expected) in [
            ("6379", Some(6379)),
            ("99999", Some(34_463)),
            (" +7x", Some(7)),
            ("abc", Some(0)),
            ("", Some(0)),
            ("-1", None),
        ] {
            assert_eq!(port(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn a_closed_port_is_found_when_the_first_request_is_written() {
        let text = |kind| Failure::of_connecting(kind).to_string();
        assert_eq!(
            text(io::ErrorKind::ConnectionRefused),
            "IOERR error or timeout writing to target instance"
        );
        assert_eq!(
            text(io::ErrorKind::NetworkUnreachable),
            "IOERR error or timeout connecting to the client"
        );
    }
}
