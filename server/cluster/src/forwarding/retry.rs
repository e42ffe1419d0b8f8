//! Which forwarded requests are sent again, so that no write runs twice and each slot's requests take effect in order.
//!
//! An entry node routes a client's pipeline by one topology, waits for the outcome of every request, and then calls [`plan`].
//! An owner that refuses a request refuses the channel's later ones too, so normally all of them can be resent. Safety does not
//! depend on that: a request that a write has overtaken fails instead.

use std::collections::BTreeSet;

use nuthatch_proto::slot::Slot;

/// What is known of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// It has not run: it was not sent yet, or was refused.
    Pending,
    /// Its link broke before the reply.
    Lost,
    /// Its reply has arrived.
    Answered,
    /// It has had no effect, and is not sent again.
    Failed,
    /// It is a write that may have run.
    Uncertain,
}

/// A request to one slot.
#[derive(Debug, Clone, Copy)]
pub struct Attempt {
    /// The slot.
    pub slot: Slot,
    /// Whether running it twice could differ from running it once.
    pub writes: bool,
    /// Its outcome so far.
    pub status: Status,
}

impl Attempt {
    /// A request that was not sent yet.
    pub fn new(slot: Slot, writes: bool) -> Self {
        Self { slot, writes, status: Status::Pending }
    }
}

/// Leaves exactly those requests [`Status::Pending`] that are to be sent again, and none [`Status::Lost`].
pub fn plan(attempts: &mut [Attempt], has_timed_out: bool) {
    let mut written = BTreeSet::new();
    for attempt in attempts.iter_mut().rev() {
        attempt.status = match attempt.status {
            Status::Lost if attempt.writes => Status::Uncertain,
            Status::Pending | Status::Lost if has_timed_out || written.contains(&attempt.slot) => {
                Status::Failed
            }
            Status::Pending | Status::Lost => Status::Pending,
            status @ (Status::Answered | Status::Failed | Status::Uncertain) => status,
        };
        if attempt.writes && matches!(attempt.status, Status::Answered | Status::Uncertain) {
            written.insert(attempt.slot);
        }
    }
    // A read that has overtaken a request runs again behind it.
    let mut resent = BTreeSet::new();
    for attempt in attempts {
        if attempt.status == Status::Pending {
            resent.insert(attempt.slot);
        } else if attempt.status == Status::Answered && resent.contains(&attempt.slot) {
            attempt.status = Status::Pending;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Forwards the requests until all have ended. `owner` says whether one runs, and what the entry node learns.
    /// Returns the requests in the order in which they ran.
    fn simulate(attempts: &mut [Attempt], mut owner: impl FnMut(usize) -> (bool, Status)) -> Vec<usize> {
        let mut ran = Vec::new();
        for round in 0..4 {
            for (index, attempt) in
                attempts.iter_mut().enumerate().filter(|(_, one)| one.status == Status::Pending)
            {
                let runs;
                (runs, attempt.status) = owner(round);
                ran.extend(runs.then_some(index));
            }
            plan(attempts, round == 3);
        }
        ran
    }

    fn pipeline() -> impl Strategy<Value = Vec<Attempt>> {
        let request = |(slot, writes)| Attempt::new(Slot::new(slot).expect("a slot"), writes);
        vec((0..3_u16, any::<bool>()).prop_map(request), 1..16)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        #[test]
        fn no_fault_repeats_a_write_or_reorders_a_slot(mut attempts in pipeline(), mut faults in vec(0..7_u8, 64)) {
            let ran = simulate(&mut attempts, |_| match faults.pop() {
                Some(0) => (true, Status::Lost),
                Some(1) => (false, Status::Lost),
                Some(2 | 3) => (false, Status::Pending),
                _ => (true, Status::Answered),
            });
            let mut latest = [None; 3];
            for (index, attempt) in attempts.iter().enumerate() {
                let runs = ran.iter().filter(|&&one| one == index).count();
                prop_assert!(!matches!(attempt.status, Status::Pending | Status::Lost));
                prop_assert!(!attempt.writes || runs <= usize::from(attempt.status != Status::Failed));
                if attempt.status == Status::Answered || (attempt.writes && runs > 0) {
                    let when = ran.iter().rposition(|&one| one == index);
                    prop_assert!(when > std::mem::replace(&mut latest[attempt.slot.index()], when));
                }
            }
        }

        #[test]
        fn a_handover_fails_no_request(mut attempts in pipeline(), served in 0..16_usize) {
            let mut count = 0;
            let ran = simulate(&mut attempts, |round| {
                count += 1;
                if count <= served || round == 2 { (true, Status::Answered) } else { (false, Status::Pending) }
            });
            prop_assert!(attempts.iter().all(|attempt| attempt.status == Status::Answered));
            prop_assert!(ran.into_iter().eq(0..attempts.len()));
        }
    }
}
