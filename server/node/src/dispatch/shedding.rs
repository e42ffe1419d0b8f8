//! Chooses the connections that leave a busy IO thread for an idle one.
//!
//! Connections are timed only after the balancer has asked for that. Each is charged the time since the previous batch of its thread,
//! which on a busy thread is about its cost. Then a connection leaves if that clearly narrows the gap between the two threads. So one
//! that saturates a thread by itself stays, and its neighbours leave.

use std::cell::Cell;
use std::time::Duration;

/// How long connections are timed, and then how long they may leave.
const WINDOW: Duration = Duration::from_millis(200);

/// The most connections that leave in one round.
const MOVES_MAX: u32 = 128;

/// The same for a forced round.
const FORCED_MOVES: u32 = 2;

/// What the balancer asks of a thread.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Goal {
    /// The other thread is less busy by this part of this thread's load.
    CloseGap(f32),
    /// For tests: any connections leave.
    Forced,
}

#[derive(Debug, Default, Clone, Copy)]
enum Phase {
    #[default]
    Off,
    Timing {
        began: Duration,
        last: Duration,
        gap: f32,
        connections: u32,
    },
    Moving {
        until: Duration,
        gap: Duration,
        moves: u32,
    },
    Forced {
        moves: u32,
    },
}

/// A thread's side of this.
#[derive(Debug, Default)]
pub(crate) struct Shedding {
    phase: Cell<Phase>,
    round: Cell<u32>,
}

/// A connection's time in one round.
#[derive(Debug, Default)]
pub(crate) struct Load {
    round: u32,
    seconds: f32,
}

impl Shedding {
    pub(crate) fn begin(&self, goal: Goal, now: Duration) {
        self.round.set(self.round.get().wrapping_add(1));
        self.phase.set(match goal {
            Goal::CloseGap(gap) => Phase::Timing { began: now, last: now, gap, connections: 0 },
            Goal::Forced => Phase::Forced { moves: FORCED_MOVES },
        });
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        !matches!(self.phase.get(), Phase::Off)
    }

    /// Follows a connection's batch. Returns whether the connection is to leave now.
    pub(crate) fn end_batch(&self, load: &mut Load, is_movable: bool, now: Duration) -> bool {
        let round = self.round.get();
        match self.phase.get() {
            Phase::Timing { began, last, gap, mut connections } => {
                if load.round != round {
                    *load = Load { round, seconds: 0.0 };
                    connections += 1;
                }
                load.seconds += now.saturating_sub(last).as_secs_f32();
                let elapsed = now.saturating_sub(began);
                self.phase.set(if elapsed < WINDOW {
                    Phase::Timing { began, last: now, gap, connections }
                } else {
                    // Half of them stay: of connections that wait together, the first is charged for all.
                    let moves = MOVES_MAX.min(connections / 2);
                    Phase::Moving { until: now + elapsed.min(5 * WINDOW), gap: elapsed.mul_f32(gap), moves }
                });
                false
            }
            Phase::Moving { until, gap, moves: moves @ 1.. } if now < until => {
                let own = Duration::from_secs_f32(load.seconds);
                let leaves = is_movable && load.round == round && own < gap * 3 / 4;
                if leaves {
                    self.phase.set(Phase::Moving {
                        until,
                        gap: gap.saturating_sub(2 * own),
                        moves: moves - 1,
                    });
                }
                leaves
            }
            Phase::Forced { moves: moves @ 1.. } => {
                self.phase.set(Phase::Forced { moves: moves - u32::from(is_movable) });
                is_movable
            }
            Phase::Off | Phase::Moving { .. } | Phase::Forced { .. } => {
                self.phase.set(Phase::Off);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The connections take turns with batches of so many microseconds. Returns the costs of those that leave.
    fn leavers(costs: &[u64], gap: f32) -> Vec<u64> {
        let shedding = Shedding::default();
        let mut connections = Vec::from_iter(costs.iter().map(|&cost| (cost, Load::default())));
        let mut now = Duration::ZERO;
        let mut left = Vec::new();
        shedding.begin(Goal::CloseGap(gap), now);
        while shedding.is_on() {
            let leaving = connections.extract_if(.., |(cost, load)| {
                now += Duration::from_micros(*cost);
                shedding.end_batch(load, true, now)
            });
            left.extend(leaving.map(|(cost, _)| cost));
        }
        left
    }

    #[test]
    fn connections_leave_until_the_threads_are_even() {
        assert_eq!(leavers(&[50; 2], 1.0).len(), 1);
        assert_eq!(leavers(&[50; 40], 1.0).len(), 20);
        assert_eq!(leavers(&[50; 40], 0.6).len(), 12);
        assert_eq!(leavers(&[50; 1000], 1.0).len(), MOVES_MAX as usize);
    }

    #[test]
    fn a_connection_stays_if_it_would_only_take_the_problem_along() {
        assert_eq!(leavers(&[50], 1.0), [0; 0]);
        assert_eq!(leavers(&[50; 2], 0.6), [0; 0]);
        assert_eq!(leavers(&[900, 10, 10, 10], 1.0), [10, 10]);
    }
}
