//! Divides the parts of a round into waves. A wave is sent at once, and only after the one before it has ended.
//!
//! An owner runs a channel's requests in order, so neighbouring requests for one owner share a wave.

use nuthatch_proto::slot::Slot;

use super::Part;
use crate::forwarding::retry::Attempt;

/// Which requests of a pipeline take effect in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PipelineOrder {
    /// Those of each slot.
    #[default]
    Slot,
    /// All, except among neighbouring reads.
    Writes,
    Strict,
}

/// How many of these parts belong to the next wave: at least those of one request.
pub(super) fn next_wave<N: PartialEq>(
    order: PipelineOrder,
    parts: &[Part],
    attempts: &[Attempt],
    owner: impl Fn(Slot) -> N,
) -> usize {
    let Some(first) = attempts.first().filter(|_| order != PipelineOrder::Slot) else { return parts.len() };
    let first_owner = owner(first.slot);
    let mut needs_order = order == PipelineOrder::Strict;
    let mut has_several_owners = false;
    let mut request_start = 0;
    for (at, (part, attempt)) in parts.iter().zip(attempts).enumerate() {
        if !part.continues_request {
            request_start = at;
        }
        needs_order |= attempt.writes;
        has_several_owners |= owner(attempt.slot) != first_owner;
        if needs_order && has_several_owners && request_start > 0 {
            return request_start;
        }
    }
    parts.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request is `r` or `w`, and a digit for the owner of each part.
    fn waves(order: PipelineOrder, pipeline: &str) -> Vec<usize> {
        let mut parts = Vec::new();
        let mut attempts = Vec::new();
        for request in pipeline.split(' ') {
            for (at, owner) in request.bytes().skip(1).enumerate() {
                let mut part = Part::default();
                part.continues_request = at > 0;
                parts.push(part);
                attempts.push(Attempt::new(Slot::new(owner.into()).unwrap(), request.starts_with('w')));
            }
        }
        let mut waves = Vec::new();
        let mut start = 0;
        while start < parts.len() {
            waves.push(next_wave(order, &parts[start..], &attempts[start..], |slot| slot));
            start += waves.last().unwrap();
        }
        waves
    }

    #[test]
    fn a_write_waits_for_earlier_requests_to_other_owners_and_holds_back_later_ones() {
        use PipelineOrder::{Slot, Strict, Writes};
        assert_eq!(waves(Writes, "r1 r2 r3 w1 w1 r1 w2 r1 r2"), [3, 3, 1, 2]);
        assert_eq!(waves(Writes, "w1 w123 w1 w11 r12 r3"), [1, 3, 3, 3]);
        assert_eq!(waves(Strict, "r1 r1 r2 r12"), [2, 1, 2]);
        assert_eq!(waves(Slot, "w1 w2 r3"), [3]);
    }
}
