//! FAILOVER, and the `PSYNC ... FAILOVER` by which it promotes a replica. `ops/failover` does the work.

use std::time::Duration;

use nuthatch_config::option;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{Call, NOT_INTEGER, SYNTAX_ERROR, text};
use crate::ops::failover;
use crate::state::Node;
use crate::state::failover::Request;
use crate::state::role::Primary;
use crate::sys::clock;

const IN_CLUSTER: &str = "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.";
const IN_PROGRESS: &str = "ERR FAILOVER already in progress.";

pub(super) fn failover(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    match run(call.node, call.args.skip(1)) {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn run(node: &Node, options: Args<'_>) -> Result<(), &'static str> {
    if node.is_single() {
        return Err(
            "ERR FAILOVER not allowed with cluster-layout single. Use `nuthatch failover` or SENTINEL FAILOVER instead.",
        );
    } else if node.in_cluster() {
        return Err(IN_CLUSTER);
    }
    if options.len() == 1 && options.at(0).eq_ignore_ascii_case(b"abort") {
        return failover::abort(node, "FAILOVER ABORT").then_some(()).ok_or("ERR No failover in progress.");
    }
    let (request, replicas) = (parse(options)?, node.effects.feed.followers());
    if node.failover.is_running() {
        return Err(IN_PROGRESS);
    } else if node.role.is_replica() {
        return Err("ERR FAILOVER is not valid when server is a replica.");
    } else if replicas.is_empty() {
        return Err("ERR FAILOVER requires connected replicas.");
    } else if request.force && (request.timeout.is_none() || request.target.is_none()) {
        return Err("ERR FAILOVER with force option requires both a timeout and target HOST and IP.");
    }
    if let Some(target) = &request.target {
        let replica = replicas.iter().find(|replica| replica.is_at(&target.host, target.port));
        if !replica.ok_or("ERR FAILOVER target HOST and PORT is not a replica.")?.is_online() {
            return Err("ERR FAILOVER target replica is not online.");
        }
    }
    failover::start(node, request).then_some(()).ok_or(IN_PROGRESS)
}

fn parse(options: Args<'_>) -> Result<Request, &'static str> {
    let mut request = Request { target: None, began: clock::monotonic(), timeout: None, force: false };
    let mut words = options.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(SYNTAX_ERROR);
        match &word.to_ascii_lowercase()[..] {
            b"to" if request.target.is_none() => {
                let (host, port) = (text(value()?), parse_integer(value()?).ok_or(NOT_INTEGER)?);
                request.target = Some(Primary { host, port: port.try_into().map_err(|_| NOT_INTEGER)? });
            }
            b"timeout" if request.timeout.is_none() => {
                let milliseconds = parse_integer(value()?).ok_or(NOT_INTEGER)?;
                let milliseconds = u64::try_from(milliseconds).ok().filter(|&number| number > 0);
                let timeout = milliseconds.ok_or("ERR FAILOVER timeout must be greater than 0")?;
                request.timeout =
                    Some(request.began.checked_add(Duration::from_millis(timeout)).ok_or(NOT_INTEGER)?);
            }
            b"force" if !request.force => request.force = true,
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Ok(request)
}

/// Whether a PSYNC asks this node to take over.
pub(crate) fn is_promotion(args: Args<'_>) -> bool {
    args.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"failover"))
}

/// Makes this node the primary in place of the one with that replication ID.
pub(super) fn promote(node: &Node, replid: &[u8]) -> Result<(), &'static str> {
    let is_known = node.role.primary_replid().as_bytes() == replid;
    if node.in_cluster() {
        Err(IN_CLUSTER)
    } else if !node.role.is_replica() {
        // The old primary asks again if the first answer was lost.
        is_known.then_some(()).ok_or("ERR PSYNC FAILOVER can't be sent to a master.")
    } else if !is_known {
        Err("ERR PSYNC FAILOVER replid must match my replid.")
    } else if node.role.is_loading() {
        Err("ERR PSYNC FAILOVER can't be sent to a replica that is loading.")
    } else {
        node.role.stand_alone();
        node.config.note(option!("replicaof"), "");
        Ok(())
    }
}
