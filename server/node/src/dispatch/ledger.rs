//! What the replies of a batch rest on, and what is said in their place if it does not hold.
//!
//! On a primary that has replicas the batch notes where each reply stands, and whether the command wrote; for a connection
//! that is `insync` also up to where the log tells of what the reply says. The connection sends the replies when that is
//! covered (`net/connection/hold`). With the append log on, replies also wait for the disk. A node with neither
//! notes nothing, and an `async` connection asks the log nothing.
//!
//! Where replies are not to be sent, a write's becomes `-UNCERTAIN`: it was made here, and nobody knows whether it lasts. A
//! read's becomes `-CLUSTERDOWN`: it can be asked again. What says nothing of the data stays. A transaction or a script is what its
//! commands were; one that ran none on data says nothing of it.

use std::ops::Range;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_proto::command_table::{CommandSpec, Flags, Group, Handler, TransactionCommand};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::outcome::{ErrorKind, Outcome};
use nuthatch_proto::resp::{Args, Attachments};

use crate::clients::Client;
use crate::cluster::shard::reign::UNCERTAIN;
use crate::effects::Effects;
use crate::state::role::NO_CURRENT_DATA;

/// What a primary that is cut off answers to reads.
const CUT_OFF: &str = "CLUSTERDOWN The cluster is down";

const NOT_STORED: &str = "UNCERTAIN The write could not be stored on disk: it may be kept or lost";

/// What a command did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Deed {
    /// It looked at data.
    Read,
    /// It may have changed data.
    Wrote,
}

impl Deed {
    /// Of a command on data that has not failed.
    #[inline]
    fn of(spec: &CommandSpec) -> Self {
        if spec.flags.contains(Flags::WRITE) { Self::Wrote } else { Self::Read }
    }
}

/// Where the reply of such a command stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Part {
    begin: usize,
    end: usize,
    deed: Deed,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    stake: Option<Stake>,
    /// The append log is on.
    on_disk: bool,
    /// One of the replies rests on a change that the thread has not brought into the log yet.
    waits: bool,
    parts: Vec<Part>,
    /// What the commands have done that a transaction or a script has run so far; none if they had nothing to do with data.
    within: Option<Deed>,
    /// How many bytes the thread had logged before the batch.
    pub(super) logged_before: u64,
}

/// Replies that are not sent yet.
#[derive(Debug)]
pub(crate) struct Held {
    /// What they need from replicas.
    pub(crate) stake: Option<Stake>,
    /// How many bytes their writes added to the replicas' log, if they are to be paced.
    pub(crate) logged: Option<u64>,
    parts: Box<[Part]>,
}

impl Ledger {
    /// Begins with a batch.
    #[inline]
    pub(super) fn open(&mut self, stake: Option<Stake>, on_disk: bool) {
        self.on_disk = on_disk;
        self.stake = stake;
        self.waits = false;
        self.parts.clear();
        self.within = None;
    }

    /// The replies are sent: the next ones of the thread are not a batch's, perhaps.
    #[inline]
    pub(crate) fn close(&mut self) {
        (self.stake, self.on_disk) = (None, false);
    }

    /// Whether anything is noted.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.stake.is_some() || self.on_disk
    }

    /// The most that a command with a reply did, if the append log is on.
    #[inline]
    pub(crate) fn deed_for_disk(&self) -> Option<Deed> {
        self.on_disk.then(|| self.parts.iter().map(|part| part.deed).max())?
    }

    /// The connection is `insync` from here on: what it has not been answered yet is held to it too.
    pub(super) fn raise(&mut self, end: ReplicationOffset) {
        if let Some(stake) = &mut self.stake {
            stake.insync = true;
            stake.offset = stake.offset.min(end);
        }
    }

    /// What a command's reply rests on that will come when the batch is over.
    pub(super) fn basis(&self) -> Option<Stake> {
        self.stake
    }

    /// In which reign the client has written, whether it wants to hear of it or not.
    #[inline]
    pub(crate) fn wrote_in(&self) -> Option<u64> {
        self.stake.as_ref().filter(|stake| stake.wrote).map(|stake| stake.reign)
    }

    /// A command may have written whose reply the client does not want, or gets later.
    #[cold]
    fn note_unanswered(&mut self) {
        if let Some(stake) = &mut self.stake {
            stake.wrote = true;
            self.waits = true;
        }
    }

    /// What the replies rest on, if there are any that rest on something.
    #[inline]
    pub(crate) fn stake(&self) -> Option<&Stake> {
        self.stake.as_ref().filter(|_| !self.parts.is_empty())
    }

    /// The replies are held back, if there are any that rest on something, and the ledger is the next batch's. `end`: where the log
    /// ends. `logged`: how many bytes the thread has logged in all.
    pub(crate) fn take(&mut self, end: ReplicationOffset, logged: u64) -> Option<Held> {
        let stake = self.stake().map(|stake| Stake { offset: stake.offset.min(end), ..*stake });
        // A client that wants no replies is paced too.
        let logged = self.wrote_in().map(|_| logged - self.logged_before).filter(|&bytes| bytes > 0);
        let holds = (self.is_open() && !self.parts.is_empty()) || logged.is_some();
        self.close();
        holds.then(|| Held { stake, logged, parts: self.parts.as_slice().into() })
    }

    /// The batch is over, and what it changed is in the log. `end`: where that ends.
    #[inline]
    pub(super) fn settle(&mut self, end: impl FnOnce() -> ReplicationOffset) {
        if std::mem::take(&mut self.waits)
            && let Some(stake) = &mut self.stake
        {
            stake.offset = stake.offset.max(end());
        }
    }

    /// What a transaction or a script has done so far.
    pub(super) fn within(&self) -> Option<Deed> {
        self.within
    }

    /// A transaction or a script has done that, among other things.
    #[inline]
    pub(super) fn add(&mut self, deed: Option<Deed>) {
        self.within = self.within.max(deed);
    }

    /// Notes a reply; `offset`: up to where the log tells of what it says, none if it will when the batch is over.
    #[inline(always)]
    fn note(&mut self, part: Part, offset: impl FnOnce() -> Option<ReplicationOffset>) {
        self.parts.push(part);
        let Some(stake) = &mut self.stake else { return };
        stake.wrote |= part.deed == Deed::Wrote;
        if stake.insync {
            match offset() {
                Some(offset) => stake.offset = stake.offset.max(offset),
                None => self.waits = true,
            }
        }
    }
}

impl Held {
    /// One reply of a command that ran apart from any batch, if there is anything that it could wait for.
    pub(crate) fn alone(effects: &Effects, stake: Option<Stake>, deed: Deed, reply: &[u8]) -> Option<Self> {
        (stake.is_some() || effects.disk.is_logging()).then(|| {
            let (wrote, offset) = (deed == Deed::Wrote, effects.log.end());
            let part = Part { begin: 0, end: reply.len(), deed };
            let stake = stake.map(|stake| Stake { wrote, offset, ..stake });
            // Other connections have written in between, so the size is not known.
            Self { stake, logged: stake.filter(|_| wrote).map(|_| 0), parts: [part].into() }
        })
    }

    /// For a client that wants no replies: it is only paced.
    pub(crate) fn without_replies(self) -> Self {
        Self { stake: None, logged: self.logged, parts: Box::default() }
    }

    pub(crate) fn has_replies(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Whether one of the replies is a write's.
    pub(crate) fn has_write(&self) -> bool {
        self.parts.iter().any(|part| part.deed == Deed::Wrote)
    }

    /// The replies with errors in the place of those that cannot be given; how many there are.
    pub(crate) fn doubt(
        &self,
        replies: &[u8],
        attached: &mut Attachments,
        is_plain: bool,
    ) -> (Vec<u8>, usize) {
        let unread = if is_plain { NO_CURRENT_DATA } else { CUT_OFF };
        self.replace(replies, attached, |deed| Some(if deed == Deed::Wrote { UNCERTAIN } else { unread }))
    }

    /// The same after the disk has failed. Reads are still answered.
    pub(crate) fn doubt_writes(&self, replies: &[u8], attached: &mut Attachments) -> (Vec<u8>, usize) {
        self.replace(replies, attached, |deed| (deed == Deed::Wrote).then_some(NOT_STORED))
    }

    fn replace(
        &self,
        replies: &[u8],
        attached: &mut Attachments,
        error_for: impl Fn(Deed) -> Option<&'static str>,
    ) -> (Vec<u8>, usize) {
        let (mut doubted, mut at, mut count) = (Vec::new(), 0, 0);
        for part in &self.parts {
            let Some(error) = error_for(part.deed) else { continue };
            doubted.extend_from_slice(&replies[at..part.begin]);
            let error = format!("-{error}\r\n");
            attached.replace(doubted.len()..doubted.len() + part.end - part.begin, error.len());
            doubted.extend_from_slice(error.as_bytes());
            (at, count) = (part.end, count + 1);
        }
        doubted.extend_from_slice(&replies[at..]);
        (doubted, count)
    }
}

/// What the command did; nothing if its reply says nothing of data. `within`: what those did that it has run.
#[inline]
fn deed(
    spec: &CommandSpec,
    args: Args<'_>,
    is_queued: bool,
    outcome: Outcome,
    within: Option<Deed>,
) -> Option<Deed> {
    // What they answer may be one command's word, or their own: it does not tell what became of the others.
    if let Handler::Transaction(TransactionCommand::Exec) | Handler::Script(_) = spec.handler {
        return within;
    }
    let failed = match outcome {
        Outcome::Done | Outcome::Failed(ErrorKind::TooLarge) => false,
        // Who is sent elsewhere has seen no data, and is right to go, whatever became of this node meanwhile.
        Outcome::Failed(ErrorKind::Redirect | ErrorKind::NotPrimary) => return None,
        Outcome::Failed(ErrorKind::CrossSlot | ErrorKind::Other) | Outcome::Short(_) => true,
    };
    match spec.handler {
        Handler::Data(_) | Handler::Keyspace(_) if is_queued => None,
        Handler::Data(_) | Handler::Keyspace(_) if failed => Some(Deed::Read),
        Handler::Data(_) | Handler::Keyspace(_) => Some(Deed::of(spec)),
        Handler::Container => {
            deed(args.get(1).and_then(|name| spec.subcommand(name))?, args, is_queued, outcome, within)
        }
        Handler::Node(_) if edits_libraries(spec) && !is_queued && !failed => Some(Deed::Wrote),
        Handler::Node(_) | Handler::Transaction(_) | Handler::Script(_) => None,
    }
}

fn edits_libraries(spec: &CommandSpec) -> bool {
    spec.group == Group::Scripting && spec.flags.contains(Flags::WRITE)
}

impl Ledger {
    /// Notes the reply of a request that has run. `offset` is as for [`Self::note`].
    #[inline]
    pub(super) fn enter(
        &mut self,
        spec: Option<&CommandSpec>,
        args: Args<'_>,
        is_queued: bool,
        outcome: Outcome,
        reply: Range<usize>,
        offset: impl FnOnce(&CommandSpec) -> Option<ReplicationOffset>,
    ) {
        let within = self.within.take();
        let Some(spec) = spec else { return };
        if reply.is_empty() {
            if within == Some(Deed::Wrote) || spec.flags.contains(Flags::WRITE) {
                self.note_unanswered();
            }
            return;
        }
        let Some(deed) = deed(spec, args, is_queued, outcome, within) else { return };
        let part = Part { begin: reply.start, end: reply.end, deed };
        self.note(part, || offset(spec));
    }

    /// The same for a command on data that has succeeded and replied.
    #[inline]
    pub(super) fn enter_done(
        &mut self,
        spec: &CommandSpec,
        reply: Range<usize>,
        offset: impl FnOnce() -> Option<ReplicationOffset>,
    ) {
        self.within = None;
        self.note(Part { begin: reply.start, end: reply.end, deed: Deed::of(spec) }, offset);
    }

    /// Notes what a command did that a transaction or a script has run; `changed`: whether that had any effect.
    pub(super) fn enter_within(
        &mut self,
        client: &Client,
        spec: &CommandSpec,
        args: Args<'_>,
        outcome: Outcome,
        changed: bool,
    ) {
        if spec.group == Group::PubSub && client.forwarded.is_some() {
            // The entry node would resend a request that counts as a read, and publish twice.
            self.add(Some(Deed::Wrote));
        }
        let deed = deed(spec, args, false, outcome, None);
        self.add(if changed || edits_libraries(spec) { deed } else { deed.min(Some(Deed::Read)) });
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::replication::answer::UNKNOWN;
    use nuthatch_proto::command_table::lookup;
    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;

    fn outcome_of(reply: &str) -> Outcome {
        reply
            .strip_prefix('-')
            .map_or(Outcome::Done, |error| Outcome::Failed(ErrorKind::of(error.as_bytes())))
    }

    #[track_caller]
    fn check(line: &str, is_queued: bool, reply: &str, expected: Option<Deed>) {
        let args: OwnedArgs = line.split(' ').collect();
        let args = args.as_args();
        let spec = lookup(args.at(0)).expect("a command");
        assert_eq!(deed(spec, args, is_queued, outcome_of(reply), None), expected, "{line}");
    }

    #[test]
    fn what_a_command_did() {
        check("SET a 1", false, "+OK\r\n", Some(Deed::Wrote));
        check("SET a 1", true, "+QUEUED\r\n", None);
        check("INCR a", false, "-ERR value is not an integer\r\n", Some(Deed::Read));
        check("GET a", false, "$-1\r\n", Some(Deed::Read));
        check("SET a 1", false, "-MOVED 15495 127.0.0.1:7001\r\n", None);
        check("GET a", false, "-CLUSTERDOWN Hash slot not served\r\n", None);
        check("DBSIZE", false, ":1\r\n", Some(Deed::Read));
        check("OBJECT ENCODING a", false, "$3\r\nint\r\n", Some(Deed::Read));
        check("MULTI", true, "+OK\r\n", None);
        check("CLUSTER NODES", false, "+OK\r\n", None);
        check("PING", false, "+PONG\r\n", None);
    }

    #[test]
    fn a_transaction_or_a_script_did_what_its_commands_did() {
        let after = |line: &str, within: &[Option<Deed>], reply: &str| {
            let args: OwnedArgs = line.split(' ').collect();
            let mut ledger = Ledger::default();
            within.iter().for_each(|deed| ledger.add(*deed));
            let spec = lookup(args.as_args().at(0)).expect("a command");
            deed(spec, args.as_args(), false, outcome_of(reply), ledger.within)
        };
        let (read, wrote) = (Some(Deed::Read), Some(Deed::Wrote));
        assert_eq!(after("EXEC", &[None], "*1\r\n+PONG\r\n"), None);
        assert_eq!(after("EXEC", &[read, None], "*2\r\n$1\r\n1\r\n+PONG\r\n"), read);
        assert_eq!(
            after("EXEC", &[], "-EXECABORT Transaction discarded because of previous errors.\r\n"),
            None
        );
        assert_eq!(after("EVAL x 0", &[], "-MOVED 15495 127.0.0.1:7001\r\n"), None);
        assert_eq!(after("EVAL x 0", &[wrote, read], "-MOVED is what the script says\r\n"), wrote);
    }

    #[test]
    fn errors_take_the_place_of_replies_and_of_nothing_else() {
        let mut ledger = Ledger::default();
        let stake = Stake { reign: 1, insync: true, wrote: false, offset: ReplicationOffset(0) };
        ledger.open(Some(stake), false);
        let replies = b"+PONG\r\n:1\r\n$1\r\nx\r\n>1\r\n+m\r\n:2\r\n";
        for (begin, end, deed) in [(7, 11, Deed::Wrote), (11, 18, Deed::Read), (26, 30, Deed::Wrote)] {
            ledger.note(Part { begin, end, deed }, || Some(ReplicationOffset(end as u64)));
        }
        let held = ledger.take(ReplicationOffset(40), 0).expect("it is open");
        assert_eq!(
            held.stake.expect("it has one"),
            Stake { wrote: true, offset: ReplicationOffset(30), ..stake }
        );
        let (doubted, count) = held.doubt(replies, &mut Attachments::default(), false);
        let expected = format!("+PONG\r\n-{UNCERTAIN}\r\n-{CUT_OFF}\r\n>1\r\n+m\r\n-{UNCERTAIN}\r\n");
        assert_eq!((String::from_utf8_lossy(&doubted).into_owned(), count), (expected, 3));
        assert!(!ledger.is_open());

        ledger.open(Some(Stake { insync: false, offset: UNKNOWN, ..stake }), false);
        ledger.note(Part { begin: 0, end: 5, deed: Deed::Wrote }, || panic!("the log is asked nothing"));
        let held = ledger.take(ReplicationOffset(40), 0).expect("it is open");
        assert_eq!(held.stake.expect("it has one").offset, ReplicationOffset(40));
    }
}
