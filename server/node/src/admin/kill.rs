//! CLIENT KILL, in its old form (an address) and its new one (filters).
//!
//! A client is ended through its entry in the registry: its own task, on its own thread, sees the mark and closes. So a kill
//! never waits for the killed. A caller that ends itself gets its reply first; by default it is spared.

use std::sync::Arc;

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::client_filter::Filter;
use super::{Call, queries};
use crate::clients::Client;
use crate::clients::channel_state::ChannelState;
use crate::state::deferral::Flow;
use crate::state::proxy::ClientRequest;

pub(super) fn kill(call: Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let filter = match Filter::of_kill(&call) {
        Ok(filter) => filter,
        Err(error) => {
            reply.error(&error);
            return Flow::Done;
        }
    };
    if queries::are_needed(&call) {
        queries::defer(call.session, ClientRequest::Kill(call.args.into()), reply);
        return Flow::Done;
    }
    let me = call.session.client.id;
    let mut all = call.node.clients.all();
    all.retain(|client| filter.selects(client, ChannelState::default(), call.now));
    if call.args.len() == 3 {
        all.truncate(1);
    }
    write_count(call.args, all.len(), reply);
    all.iter()
        .map(|client| end(client, me))
        .fold(Flow::Done, |flow, next| if next == Flow::Close { next } else { flow })
}

/// Ends a client; the caller itself only after its reply.
fn end(client: &Arc<Client>, me: u64) -> Flow {
    if client.id == me {
        return Flow::Close;
    }
    client.kill();
    Flow::Done
}

/// The reply to a request that has ended so many clients.
pub(crate) fn write_count(args: Args<'_>, count: usize, reply: &mut ReplyWriter<'_>) {
    match (args.len(), count) {
        (3, 0) => reply.error("ERR No such client"),
        (3, _) => reply.ok(),
        _ => reply.count(count),
    }
}
