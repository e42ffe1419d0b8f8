//! CLUSTER NODE: drains, removals and weights.
//!
//! `nuthatch_cluster::intent` plans a request, and the metadata leader carries it out. This file adds the checks that
//! need a running node. All checks come before the one proposal, so a refused command changes nothing.

use nuthatch_cluster::intent::{Plan, Request};
use nuthatch_cluster::topology::{MAX_NODES, Property, Shard, Topology, property};
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::slot::Slot;

use super::words::{is, node_id};
use super::{Call, Refusal, make};
use crate::admin::{NOT_INTEGER, SYNTAX_ERROR};

pub(super) async fn run(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    if call.args.len() == 4 && is(call.args.at(2), "list") && is(call.args.at(3), "removed") {
        reply.bulk(property::recent_removals(&call.handle.topology()).join(" ").as_bytes());
        return Ok(());
    }
    let mut words: Vec<_> = call.args.skip(3).iter().collect();
    let mode = words.pop_if(|last| is(last, "dryrun") || is(last, "status"));
    let request = parse(call.args.at(2), &words)?;
    let left = match mode {
        Some(mode) if is(mode, "dryrun") => return dry_run(call, &request, reply).await,
        Some(_) => progress(call, &request).await?,
        None => submit(call, &request).await?,
    };
    reply.simple(left.as_deref().unwrap_or("OK"));
    Ok(())
}

fn parse(action: &[u8], words: &[&[u8]]) -> Result<Request, Refusal> {
    let id = |word: &[u8]| node_id(word, "Unknown node");
    let ids = |words: &[&[u8]]| match words.len() {
        1..=MAX_NODES => words.iter().map(|word| id(word)).collect::<Result<Vec<_>, _>>(),
        _ => Err(SYNTAX_ERROR.to_owned()),
    };
    let number =
        |word: &[u8]| parse_integer(word).and_then(|number| u32::try_from(number).ok()).ok_or(NOT_INTEGER);
    Ok(match words {
        [node, weight] if is(action, "weight") => Request::Weight(id(node)?, number(weight)?),
        [node] if is(action, "drain") => Request::Drain(id(node)?),
        [node, word] if is(action, "drain") && is(word, "shard") => Request::DrainShard(id(node)?),
        [nodes @ .., word, count] if is(action, "remove") && is(word, "shards") => {
            Request::Remove(ids(nodes)?, Some(number(count)? as usize))
        }
        nodes if is(action, "remove") => Request::Remove(ids(nodes)?, None),
        nodes if is(action, "cancel") => Request::Cancel(ids(nodes)?),
        _ => return Err(SYNTAX_ERROR.to_owned()),
    })
}

/// Waits until this node has applied all that was committed before, by committing a change without effect.
async fn catch_up(call: &Call<'_>) -> Result<(), Refusal> {
    make(call, Property::Barrier.into()).await
}

async fn checked_plan(call: &Call<'_>, request: &Request) -> Result<Plan, Refusal> {
    let view = call.handle.view();
    let plan = Plan::new(request, &view.topology, call.handle.wanted_replicas(&view))?;
    for &node in &plan.replaced {
        call.handle.successor(&plan.after, node).await?;
    }
    let removes =
        |shard: &Shard| matches!(request, Request::Remove(nodes, _) if nodes.contains(&shard.primary.node));
    for shard in plan.after.shards() {
        if plan.emptied.contains(&shard.id) || (removes(shard) && !plan.after.has_slots(shard.id)) {
            has_no_strays(call, &plan.after, shard)?;
        }
    }
    Ok(plan)
}

/// Replies with the number of failovers, and of slots that would move.
async fn dry_run(call: &Call<'_>, request: &Request, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    catch_up(call).await?;
    let Plan { after, replaced, emptied, .. } = checked_plan(call, request).await?;
    let failovers = after.shards().iter().filter(|shard| replaced.contains(&shard.primary.node)).count();
    reply.array(2);
    reply.integer(failovers as i64);
    reply.integer(emptied.iter().flat_map(|shard| after.slots_of(*shard)).count() as i64);
    Ok(())
}

/// Stores the request. For a drain, returns what is left to do.
async fn submit(call: &Call<'_>, request: &Request) -> Result<Option<String>, Refusal> {
    let plan = async |_: &Topology| {
        let changes = checked_plan(call, request).await?.changes;
        Ok::<_, Refusal>((!changes.is_empty()).then_some(changes))
    };
    call.handle.update(plan).await?;
    // The leader would fail it over too, but later.
    if let &Request::Drain(node) = request
        && let Err(error) = call.handle.replace_primary(node).await
    {
        tracing::warn!(%node, %error, "Cannot fail a drained primary over yet");
    }
    match matches!(request, Request::Drain(_) | Request::DrainShard(_)) {
        true => progress(call, request).await,
        false => Ok(None),
    }
}

/// Clients poll this, and log entries delay handovers, so only a final answer waits for the newest topology.
async fn progress(call: &Call<'_>, request: &Request) -> Result<Option<String>, Refusal> {
    if let Ok(Some(left)) = request.progress(&call.handle.topology()) {
        return Ok(Some(left));
    }
    catch_up(call).await?;
    request.progress(&call.handle.topology())
}

/// Keys of slots without an owner stay where they were, and only that node can tell.
fn has_no_strays(call: &Call<'_>, topology: &Topology, shard: &Shard) -> Result<(), Refusal> {
    let mut unowned = Slot::all().filter(|slot| topology.owner(*slot).is_none());
    let stray = match shard.primary.node == call.handle.view().me {
        true => unowned.find(|slot| call.count_keys(*slot) > 0).map(|slot| (slot, "has")),
        false => unowned.next().map(|slot| (slot, "may have")),
    };
    stray.map_or(Ok(()), |(slot, has)| {
        let node = shard.primary.node;
        Err(format!(
            "ERR Node {node} {has} keys of slot {slot}, which has no owner. Run redis-cli --cluster fix"
        ))
    })
}
