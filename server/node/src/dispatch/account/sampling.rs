//! Brings sampled commands to `telemetry/hot_keys`, and to the request counters of their slots. Also drives `telemetry/insight`.

use nuthatch_proto::command_table::{CommandSpec, keys};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use crate::dispatch::thread::Thread;
use crate::sys::clock;
use crate::telemetry::hot_keys::Metric;
use crate::telemetry::slot_usage::Cost;

/// Of a command with more keys, only these count as requested. That bounds the cost of a sample.
const KEYS_MAX: usize = 16;

fn keys_of<'a>(spec: &CommandSpec, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
    keys(spec, args).into_iter().flatten().filter_map(move |position| args.get(position))
}

/// Records a command for which `Sampler::is_request_due` was true.
#[cold]
pub(super) fn sample_request(thread: &Thread, now: Timestamp, spec: &CommandSpec, args: Args<'_>) {
    let (node, requests) = (&thread.node, thread.counters.sampler.take_request(now));
    if !node.config.settings().key_sampling {
        return;
    }
    let keys = keys_of(spec, args);
    if let Some((cluster, first)) = node.cluster.as_ref().zip(keys.clone().next()) {
        cluster.replication().usage.add(Slot::of_key(first), Cost::Requests, requests);
    }
    keys.take(KEYS_MAX).for_each(|key| node.telemetry.hot_keys.add_requests(key, requests));
}

/// Lets the simulation of other sizes catch up with the commands that have run.
#[inline]
pub(super) fn replay(thread: &Thread) {
    thread.node.telemetry.insight.replay(&thread.node.engine);
}

/// Counts a command for the HOTKEYS session, if one runs, and says whether to [`track`] it.
#[inline]
pub(super) fn is_due(thread: &Thread, metric: Metric) -> bool {
    let stride = thread.node.telemetry.hot_keys.stride(metric);
    stride != 0 && thread.counters.sampler.is_due(metric, stride)
}

#[cold]
pub(super) fn track(thread: &Thread, metric: Metric, spec: &CommandSpec, args: Args<'_>, amount: u64) {
    let telemetry = &thread.node.telemetry;
    let session = telemetry.hot_keys.session(clock::now(), || telemetry.total());
    if let Some(session) = session.filter(|session| session.is_running()) {
        session.add(metric, amount, keys_of(spec, args), &thread.counters.sampler);
    }
}
