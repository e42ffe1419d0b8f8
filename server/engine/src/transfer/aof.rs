//! Replays the append-only files of Redis and Valkey: an optional RDB preamble, followed by write commands in RESP.
//!
//! This is an import path only. Commands see expired keys, as they did when they first ran, so the caller must not expire or
//! evict anything until the last file is replayed. Any command that fails ends the replay, since it succeeded at the source.

mod commands;
mod manifest;

use std::io::{self, BufRead};

use nuthatch_proto::command_table::{self, Flags, Handler};
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use self::commands::Commands;
pub use self::manifest::{BadManifest, parse_manifest};
use crate::engine::Engine;
use crate::format::libraries::{Conflicts, Edit, Libraries};
use crate::format::rdb::file::LoadError;
use crate::format::rdb::printable;
use crate::store::context::Context;
use crate::transfer::load::Wanted;

/// Why a file cannot be replayed. The engine holds the changes up to that point.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// Reading failed.
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The RDB preamble was refused.
    #[error(transparent)]
    Preamble(#[from] LoadError),
    /// The bytes at this offset are not a command.
    #[error("it is damaged at byte {0}; check it with redis-check-aof")]
    Damaged(u64),
    /// The file ends within the command or transaction at this offset. Everything before it was applied.
    #[error("it ends within the command or transaction at byte {0}")]
    Truncated(u64),
    /// A command is unsupported or failed.
    #[error(
        "cannot apply {command} at byte {offset}: {reason}; BGREWRITEAOF at the source replaces the logged commands by a snapshot"
    )]
    Command {
        /// Its name and key.
        command: String,
        /// Where it starts.
        offset: u64,
        /// What went wrong.
        reason: String,
    },
}

fn is(args: Args<'_>, index: usize, word: &str) -> bool {
    args.get(index).is_some_and(|given| given.eq_ignore_ascii_case(word.as_bytes()))
}

/// Applies one file to the engine and the libraries, while no other thread runs commands. For `rename-command`, `unalias`
/// returns a renamed command under its original name.
pub fn replay(
    engine: &Engine,
    cx: &mut Context<'_>,
    libraries: &mut Libraries,
    input: impl BufRead,
    unalias: impl Fn(Args<'_>) -> Option<OwnedArgs>,
) -> Result<(), ReplayError> {
    // `Take` counts the bytes of the preamble.
    let mut input = input.take(u64::MAX);
    if matches!(input.fill_buf()?.first(), Some(b'R' | b'V')) {
        libraries
            .merge(&engine.load_some(cx, &mut input, Wanted { expired: true, known_only: false })?.libraries);
    }
    let offset = u64::MAX - input.limit();
    let before = std::mem::replace(&mut cx.sees_expired, true);
    let result = Replayer { engine, libraries, db: 0, reply: Vec::new() }.run(
        cx,
        Commands::new(input, offset),
        unalias,
    );
    cx.sees_expired = before;
    result
}

struct Replayer<'a> {
    engine: &'a Engine,
    libraries: &'a mut Libraries,
    db: usize,
    reply: Vec<u8>,
}

impl Replayer<'_> {
    fn run(
        &mut self,
        cx: &mut Context<'_>,
        mut commands: Commands<impl BufRead>,
        unalias: impl Fn(Args<'_>) -> Option<OwnedArgs>,
    ) -> Result<(), ReplayError> {
        let (mut multi_offset, mut queued) = (None, Vec::<(u64, OwnedArgs)>::new());
        while let Some((offset, args)) = commands.next()? {
            let original = unalias(args);
            let args = original.as_ref().map_or(args, OwnedArgs::as_args);
            if is(args, 0, "MULTI") {
                multi_offset.get_or_insert(offset);
            } else if is(args, 0, "EXEC") {
                multi_offset = None;
                queued.drain(..).try_for_each(|(offset, args)| self.apply(cx, offset, args.as_args()))?;
            } else if multi_offset.is_some() {
                queued.push((offset, args.iter().collect()));
            } else {
                self.apply(cx, offset, args)?;
            }
        }
        multi_offset.or(commands.unfinished()).map_or(Ok(()), |offset| Err(ReplayError::Truncated(offset)))
    }

    fn apply(&mut self, cx: &mut Context<'_>, offset: u64, args: Args<'_>) -> Result<(), ReplayError> {
        // Redis 6.2 also logs changes to its script cache, which clients refill after NOSCRIPT.
        if is(args, 0, "SCRIPT") {
            return Ok(());
        }
        if self.engine.skipped_indexes().foreign.note_command(args) {
            return Ok(());
        }
        let spec = command_table::lookup(args.at(0))
            .map(|spec| args.get(1).and_then(|name| spec.subcommand(name)).unwrap_or(spec))
            .filter(|spec| {
                spec.arity_ok(args.len()) && spec.flags.intersects(Flags::WRITE | Flags::MAY_REPLICATE)
            });
        let key_index = spec.and_then(|spec| command_table::keys(spec, args).ok()?.next());
        let key = args.get(key_index.unwrap_or(1)).unwrap_or_default();
        let result = if is(args, 0, "SELECT") {
            self.select(key)
        } else if let Some(edit) = Edit::parse(args) {
            let changes = edit.and_then(|edit| edit.changes(self.libraries, Conflicts::Overwrite));
            let set = |(name, code): (String, _)| self.libraries.set(&name, code);
            changes.map(|changes| changes.into_iter().for_each(set)).map_err(|error| error.to_string())
        } else {
            self.execute(cx, spec.map(|spec| spec.handler), Slot::of_key(key), args)
        };
        result.map_err(|reason| {
            let command = format!("{} '{}'", printable(args.at(0)).to_uppercase(), printable(key));
            ReplayError::Command { command, offset, reason }
        })
    }

    fn select(&mut self, number: &[u8]) -> Result<(), String> {
        let db = parse_integer(number).and_then(|db| usize::try_from(db).ok());
        self.db =
            db.filter(|&db| db < self.engine.databases()).ok_or("no such database (see `databases`)")?;
        Ok(())
    }

    fn execute(
        &mut self,
        cx: &mut Context<'_>,
        handler: Option<Handler>,
        slot: Slot,
        args: Args<'_>,
    ) -> Result<(), String> {
        self.engine.pause_loading();
        self.reply.clear();
        let reply = &mut ReplyWriter::new(&mut self.reply, Protocol::Resp2);
        let outcome = match handler {
            Some(Handler::Data(command)) => self
                .engine
                .execute(cx, self.db, command, args, slot, reply)
                .map_err(|refused| refused.to_string())?,
            Some(Handler::Keyspace(command)) => {
                self.engine.execute_keyspace(cx, self.db, command, args, reply)
            }
            _ => {
                return Err("unsupported command".to_owned());
            }
        };
        if outcome == Outcome::Done { Ok(()) } else { Err(printable(reply.last_error())) }
    }
}

#[cfg(test)]
mod tests;
