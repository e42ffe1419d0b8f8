//! Commands that are written to the stream as they came.
//!
//! Some have effects that no command of Redis has (LINSERT), some effects that are much longer than they are (RENAME of a
//! long list). A command may be among them only if its outcome follows from the data and its words. One with a relative time, a
//! random choice or the order of a set in it is not, and none that may wait. RESTORE is, with its deadline made absolute,
//! unless its payload may be too new for a replica.

use nuthatch_proto::command_table::{DataCommand, Flags, KeyspaceCommand};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::args::OwnedArgs;

use super::Manner;
use super::render::module_command;
use crate::command::is_old_operation;
use crate::format::rdb;
use crate::store::effect::{Effect, Running};

/// Where RESTORE has its time.
const RESTORE_TTL: usize = 2;

/// Where it has its payload.
const RESTORE_PAYLOAD: usize = 3;

/// Where the options of RESTORE begin.
const RESTORE_OPTIONS: usize = 4;

/// When a command is worth telling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum When {
    /// It changed something.
    Changed,
    /// It changed something, and this is the deadline it gave.
    Restored(Option<Timestamp>),
    /// Its result is sent as a whole value or as other commands instead.
    Superseded,
    /// It has changed nothing so far.
    Unchanged,
    /// It succeeded, whether there was anything to change or not.
    Succeeded,
}

/// A command that runs and will be written as it came.
#[derive(Debug)]
pub(super) struct Told {
    db: usize,
    words: OwnedArgs,
    restores: bool,
    /// Whether effects on module types that have commands of their own are written as those.
    renders_modules: bool,
    when: When,
}

impl Told {
    /// What runs, if it is to be written as it came.
    pub(super) fn of(db: usize, running: Running<'_>) -> Option<Self> {
        let (args, restores, when) = match running {
            Running::Data(command, args) => {
                if !is_told(command, args) {
                    return None;
                }
                (args, is_restore(command), When::Unchanged)
            }
            Running::Keyspace(command, args) => {
                if !changes(command) {
                    return None;
                }
                (args, false, When::Succeeded)
            }
            Running::Serving => return None,
        };
        // Redis cannot COPY a Bloom filter.
        let renders_modules = matches!(
            running,
            Running::Data(command, _) if command == DataCommand::Copy || is_of_module(command)
        );
        Some(Self { db, words: args.iter().collect(), restores, renders_modules, when })
    }

    /// The database it runs in.
    pub(super) fn db(&self) -> usize {
        self.db
    }

    pub(super) fn supersede(&mut self) {
        self.when = When::Superseded;
    }

    /// Whether the command says what the effect does.
    pub(super) fn covers(&mut self, effect: Effect<'_>) -> bool {
        if self.when == When::Succeeded {
            return true;
        }
        if self.renders_modules && matches!(effect, Effect::SetModule { .. }) {
            self.when = When::Superseded;
        }
        if self.when == When::Superseded || (self.renders_modules && module_command(effect).is_some()) {
            return false;
        }
        self.when = if !self.restores {
            When::Changed
        } else if let Effect::Set { deadline, .. } | Effect::SetObject { deadline, .. } = effect {
            When::Restored(deadline)
        } else {
            // What is restored with a deadline that has passed is only deleted.
            return false;
        };
        true
    }

    /// Whether it is to be written at all.
    pub(super) fn is_needed(&self, succeeded: bool) -> bool {
        match self.when {
            When::Changed | When::Restored(_) => true,
            When::Superseded | When::Unchanged => false,
            When::Succeeded => succeeded,
        }
    }

    /// The words to write.
    pub(super) fn words(&self) -> Vec<Vec<u8>> {
        let mut words: Vec<Vec<u8>> = self.words.as_args().iter().map(<[u8]>::to_vec).collect();
        let is_absolute = words.iter().skip(RESTORE_OPTIONS).any(|word| word.eq_ignore_ascii_case(b"ABSTTL"));
        if let (When::Restored(Some(deadline)), false) = (self.when, is_absolute) {
            words[RESTORE_TTL] = deadline.to_string().into_bytes();
            words.push(b"ABSTTL".to_vec());
        }
        words
    }
}

impl Manner {
    /// How a command is written that is not written as it came.
    pub(super) fn of(running: Running<'_>) -> Self {
        let Running::Data(command, args) = running else { return Self::default() };
        let says_so = |args: Args<'_>| args.skip(3).iter().any(|word| word.eq_ignore_ascii_case(b"KEEPTTL"));
        Self {
            keep_ttl: matches!(command, DataCommand::IncrByFloat | DataCommand::IncrEx)
                || (command == DataCommand::Set && says_so(args)),
            unlink: command == DataCommand::Unlink,
        }
    }
}

fn is_of_module(command: DataCommand) -> bool {
    command.spec().module().is_some()
}

fn is_restore(command: DataCommand) -> bool {
    matches!(command, DataCommand::Restore | DataCommand::RestoreAsking)
}

/// Whether the command changes whole databases.
pub(crate) fn changes(command: KeyspaceCommand) -> bool {
    matches!(command, KeyspaceCommand::FlushAll | KeyspaceCommand::FlushDb | KeyspaceCommand::SwapDb)
}

fn is_told(command: DataCommand, args: Args<'_>) -> bool {
    use DataCommand as C;
    if is_of_module(command) {
        return command.spec().flags.contains(Flags::WRITE);
    }
    (is_restore(command) && rdb::is_widely_read(args.at(RESTORE_PAYLOAD)))
        || (command == C::BitOp && is_old_operation(args.at(1)))
        // Replicas before Redis 8.8 lack AGGREGATE COUNT.
        || (matches!(command, C::ZInterStore | C::ZUnionStore) && !args.iter().any(|word| word.eq_ignore_ascii_case(b"COUNT")))
        || matches!(
            command,
            C::BitField
                | C::Copy
                | C::Decr
                | C::DecrBy
                | C::Incr
                | C::IncrBy
                | C::LInsert
                | C::LMove
                | C::LTrim
                | C::MSet
                | C::MSetNx
                | C::Move
                | C::PfAdd
                | C::PfCount
                | C::PfDebug
                | C::PfMerge
                | C::Rename
                | C::RenameNx
                | C::RPopLPush
                | C::SDiffStore
                | C::SInterStore
                | C::SMove
                | C::SUnionStore
                | C::ZDiffStore
                | C::ZRangeStore
        )
}
