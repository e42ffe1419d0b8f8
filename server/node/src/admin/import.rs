//! CLUSTER IMPORT, and REPLICAOF in cluster mode.
//!
//! The arguments are parsed here; `ops/import` does the work.

use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{NO_CLUSTER, SYNTAX_ERROR, text};
use crate::cluster::control::MetadataHandle;
use crate::ops::import::{begin, stop};
use crate::state::Node;
use crate::state::deferral::{Flow, Rules};
use crate::state::role::Primary;
use crate::state::session::Session;

pub(super) fn begin_task(session: &Session) -> Flow {
    session.finish(Rules::Work, async |call| {
        import(call.node, call.args, call.reply).await;
        Flow::Done
    })
}

/// `CLUSTER IMPORT FROM host port` and `CLUSTER IMPORT STOP`, or `REPLICAOF host port` and `REPLICAOF NO ONE`: answered when it is so.
async fn import(node: &Node, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    let is = |at, word: &str| args.get(at).is_some_and(|given| given.eq_ignore_ascii_case(word.as_bytes()));
    let Some(cluster) = &node.cluster else { return reply.error(NO_CLUSTER) };
    let done = match (is(0, "CLUSTER"), args.len()) {
        (true, 3) if is(2, "STOP") => stop(node, cluster).await,
        (true, 5) if is(2, "FROM") => begin_at(node, cluster, args.skip(3)).await,
        (false, 3) if is(1, "NO") && is(2, "ONE") => stop(node, cluster).await,
        (false, 3) => begin_at(node, cluster, args.skip(1)).await,
        (_, _) => Err(SYNTAX_ERROR.to_owned()),
    };
    match done {
        Ok(answer) => reply.simple(answer),
        Err(error) => reply.error(&error),
    }
}

async fn begin_at(node: &Node, cluster: &MetadataHandle, address: Args<'_>) -> Result<&'static str, String> {
    let port = parse_integer(address.at(1)).and_then(|port| u16::try_from(port).ok());
    let primary = Primary { host: text(address.at(0)), port: port.ok_or("ERR Invalid master port")? };
    begin(node, cluster, primary).await
}
