//! Asks the target whether it will take the restore, with commands that change nothing.
//!
//! A server checks permissions and its own state before it parses arguments, so a malformed command shows whether the real
//! one would be refused. Every primary is asked: otherwise one could refuse after the others were flushed.

use std::collections::BTreeMap;

use nuthatch_client::{ErrorKind, Frame};
use nuthatch_engine::RdbKey;
use nuthatch_proto::slot::Slot;
use nuthatch_search::Definitions;

use super::target::Target;
use crate::error::{Error, printable};
use crate::slots::key_in;

const WRITES_REFUSED: &[&str] = &["MISCONF", "NOREPLICAS", "READONLY", "ERR unknown command"];

impl Target<'_> {
    /// Checks that every primary takes writes. Returns whether the user's permissions must be checked key by key.
    pub(super) fn check_writable(&self) -> Result<bool, Error> {
        let (client, mut is_restricted) = (self.client(0)?, false);
        let owners = BTreeMap::from_iter(Slot::all().filter_map(|slot| Some((client.owner(slot)?, slot))));
        for (node, slot) in owners {
            match self.runtime.block_on(client.command(&[&b"RESTORE"[..], &key_in(slot), b"0", b""])) {
                Err(source) if is_reply(&source, WRITES_REFUSED) => {
                    return Err(Error::Refused { node, source });
                }
                reply => is_restricted |= reply.is_err_and(|error| is_forbidden(&error)),
            }
        }
        Ok(is_restricted)
    }

    /// Not for a dry run: a server that ignored the arguments would flush.
    pub(super) fn check_flushable(&self) -> Result<(), Error> {
        let client = self.client(0)?;
        for node in client.nodes() {
            if let Err(source) =
                self.runtime.block_on(client.command_at(&node, &["FLUSHALL", "PERMISSION-CHECK"]))
                && (is_forbidden(&source) || is_reply(&source, WRITES_REFUSED))
            {
                return Err(Error::Refused { node, source });
            }
        }
        Ok(())
    }

    /// Checks that the target can decode the value. It is sent as expired and without `REPLACE`, so nothing is stored.
    pub(super) fn check_readable(&self, key: &RdbKey<'_>) -> Result<(), Error> {
        let name = [key.key, b":nuthatch-restore-check"].concat();
        let command = [b"RESTORE", &name[..], b"1", &key.payload(), b"ABSTTL"];
        match self.runtime.block_on(self.client(0)?.command(&command)) {
            Err(source) if is_reply(&source, &["ERR"]) => Err(Error::Key { key: printable(key.key), source }),
            _ => Ok(()),
        }
    }

    /// Checks that no index of the target has the name of an alias. A target without search still gets the keys.
    pub(super) fn check_aliases(&self, indexes: &Definitions) -> Result<(), Error> {
        for (db, alias, _) in indexes.aliases() {
            let Ok(names) = self.on_one_primary(db, &[b"FT._LIST"]) else { continue };
            if names.as_elements().unwrap_or_default().iter().any(|name| name.as_bytes() == Some(alias)) {
                return Err(Error::AliasIsIndex(printable(alias)));
            }
        }
        Ok(())
    }

    /// For each slot, whether its owner has `value-compression`.
    pub(super) fn compressing_slots(&self) -> Result<Vec<bool>, Error> {
        let client = self.client(0)?;
        let infos = BTreeMap::from_iter(self.on_primaries(&["INFO", "memory"])?);
        let is_on = |info: &Frame| info.as_text().is_some_and(|text| text.contains("value_compression:yes"));
        Ok(Slot::all()
            .map(|slot| infos.get(&client.owner(slot).unwrap_or_default()).is_some_and(is_on))
            .collect())
    }

    /// Compares the bytes that each slot needs with the data limit of its owner.
    pub(super) fn check_capacity(&self, bytes: &[u64]) -> Result<(), Error> {
        let (client, mut by_node) = (self.client(0)?, BTreeMap::<_, u64>::new());
        for (slot, bytes) in Slot::all().zip(bytes) {
            *by_node.entry(client.owner(slot).unwrap_or_default()).or_default() += bytes;
        }
        for (node, info) in self.on_primaries(&["INFO", "memory"])? {
            let needed = by_node.get(&node).copied().unwrap_or(0);
            if let Some(limit) = data_limit(&info).filter(|&limit| needed > limit) {
                return Err(Error::TargetTooSmall { node, needed, limit });
            }
        }
        Ok(())
    }
}

/// Redis and releases before 0.1.4 have only `maxmemory`.
fn data_limit(info: &Frame) -> Option<u64> {
    if number(info, "memory_limit:") > 0 {
        return Some(number(info, "mem_data_limit:"));
    }
    Some(number(info, "maxmemory:")).filter(|&limit| limit > 0)
}

fn number(info: &Frame, field: &str) -> u64 {
    info.as_text()
        .unwrap_or_default()
        .lines()
        .find_map(|line| line.strip_prefix(field)?.parse().ok())
        .unwrap_or(0)
}

pub(super) fn is_forbidden(error: &nuthatch_client::Error) -> bool {
    is_reply(error, &["NOPERM", "ERR unknown command"])
}

fn is_reply(error: &nuthatch_client::Error, prefixes: &[&str]) -> bool {
    matches!(error.kind(), ErrorKind::Server(text) if prefixes.iter().any(|prefix| text.starts_with(prefix)))
}
