//! DEBUG METADATA: a register in the metadata group, for those who test what the group promises.
//!
//! It is a property that means nothing to any node, agreed on like every other. SET answers when it is applied here. GET has the group
//! agree on nothing and reads what is here then: whatever was answered before GET was asked, at any node, is in that. Without a word
//! it is what this node has now, which may be older.
//!
//! Each reply begins with the index of the metadata log at which the register was so.

use nuthatch_cluster::topology::{Property, property};
use nuthatch_proto::resp::ReplyWriter;

use super::words::{is, text};
use super::{Call, Refusal};
use crate::admin::SYNTAX_ERROR;

/// DEBUG METADATA `[GET | SET value]`.
pub(super) async fn register(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    let (action, value) = (call.args.get(2), call.args.get(3));
    match (action, value) {
        (None, None) => {}
        (Some(word), None) if is(word, "get") => {
            call.handle.commit(Vec::new()).await.map_err(|error| error.to_string())?;
        }
        (Some(word), Some(value)) if is(word, "set") => {
            let change = Property::DebugRegister(text(value)).into();
            let index = call.handle.commit(vec![change]).await.map_err(|error| error.to_string())?;
            say(index.0, Some(value), reply);
            return Ok(());
        }
        _ => return Err(SYNTAX_ERROR.to_owned()),
    }
    let topology = call.handle.topology();
    say(topology.applied().0, property::debug_register(&topology).map(str::as_bytes), reply);
    Ok(())
}

fn say(index: u64, value: Option<&[u8]>, reply: &mut ReplyWriter<'_>) {
    reply.array(2);
    reply.integer(i64::try_from(index).unwrap_or(i64::MAX));
    match value {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    }
}
