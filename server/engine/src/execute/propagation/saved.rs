//! A key of a snapshot as the commands that create it.

use std::io::{self, Write};

use nuthatch_proto::resp::encode_request;

use super::Unit;
use crate::format::rdb::Value;
use crate::format::rdb::file::RdbKey;
use crate::store::effect::Effect;
use crate::value::Limits;

/// The default of `proto-max-bulk-len`, above which a replica may refuse an argument.
const PAYLOAD_MAX: usize = 512 * 1024 * 1024;

/// About how many times its encoded size a hash takes while it is decoded and rendered.
const HASH_EXPANSION: usize = 8;

/// Writes the commands, behind a `SELECT` unless the key's database is `selected`. Only a hash with expiring fields is copied on
/// the way, if `admit` grants the bytes.
pub fn write_saved_key(
    saved: &RdbKey<'_>,
    selected: &mut Option<usize>,
    admit: impl FnOnce(usize) -> bool,
    out: &mut impl Write,
) -> io::Result<()> {
    let too_large = || io::Error::other("a value is too large to be sent as a command");
    let mut commands = Vec::new();
    let Some((value, footer)) = saved.portable_payload() else {
        if !admit(HASH_EXPANSION * saved.payload_len()) {
            return Err(too_large());
        }
        let Ok(Value::Object(object)) = saved.decode(&Limits::default()) else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let mut unit = Unit::default();
        unit.tell(saved.db, Effect::SetObject { key: saved.key, object: &object, deadline: saved.expiry });
        unit.write(&mut commands, selected);
        return out.write_all(&commands);
    };
    if saved.payload_len() > PAYLOAD_MAX {
        return Err(too_large());
    }
    if selected.replace(saved.db) != Some(saved.db) {
        encode_request(&mut commands, &["SELECT", &saved.db.to_string()]);
        out.write_all(&commands)?;
    }
    // RESTORE takes 0 for no expiry time.
    let expiry = saved.expiry.map_or(0, |expiry| expiry.0.max(1)).to_string();
    write!(out, "*6\r\n$7\r\nRESTORE\r\n${}\r\n", saved.key.len())?;
    out.write_all(saved.key)?;
    write!(out, "\r\n${}\r\n{expiry}\r\n${}\r\n", expiry.len(), saved.payload_len())?;
    out.write_all(value)?;
    out.write_all(&footer)?;
    out.write_all(b"\r\n$7\r\nREPLACE\r\n$6\r\nABSTTL\r\n")
}
