//! CLIENT KILL, in its old form (an address) and its new one (filters).
//!
//! A client is ended through its entry in the registry: its own task, on its own thread, sees the mark and closes. So a kill
//! never waits for the killed. A caller that ends itself gets its reply first; by default it is spared.

use std::sync::Arc;

use nuthatch_proto::resp::ReplyWriter;

use super::client_filter::Filter;
use super::{Call, Flow, text};
use crate::clients::Client;

pub(super) fn kill(call: Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let options = call.args.skip(2);
    let me = call.session.client.id;
    if options.len() == 1 {
        let addr = text(options.at(0));
        let all = call.node.clients.all();
        let Some(client) = all.iter().find(|client| client.addr.to_string() == addr) else {
            reply.error("ERR No such client");
            return Flow::Done;
        };
        reply.ok();
        return end(client, me);
    }
    let filter = match Filter::parse(&call, true) {
        Ok(filter) => filter,
        Err(error) => {
            reply.error(&error);
            return Flow::Done;
        }
    };
    let mut all = call.node.clients.all();
    all.retain(|client| filter.selects(client, call.now));
    reply.count(all.len());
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
