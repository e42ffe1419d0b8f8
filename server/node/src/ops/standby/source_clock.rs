//! Tells how long a batch has waited on its way, from the batch of its link that came fastest.
//!
//! If the regions' wall clocks disagree, expiry times are converted by the source's clock reading in each batch. A reading that
//! has waited in a queue would lengthen the TTLs by that wait.

use nuthatch_cluster::standby::frame::Batch;

/// The source's clock may run slower than this node's by one part in so many.
const DRIFT: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct SourceClock {
    /// The reading in the fastest batch, and this node's steady clock when that batch arrived.
    fastest: Option<(u64, u64)>,
}

impl SourceClock {
    /// Moves the batch's two clock readings on by the time that it is known to have waited.
    pub(super) fn advance(&mut self, batch: &mut Batch, now: u64) {
        let mut waited = 0;
        if let Some((reading, arrival)) = self.fastest {
            let elapsed = now.saturating_sub(arrival);
            waited = reading.saturating_add(elapsed - elapsed / DRIFT).saturating_sub(batch.clock);
        }
        // No wait is longer than the round trip, unless the source's clock went back.
        if waited == 0 || waited > now.saturating_sub(batch.echo) {
            self.fastest = Some((batch.clock, now));
        } else {
            batch.clock += waited;
            batch.echo += waited;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_has_waited_gets_the_sources_present_time() {
        let mut source = SourceClock::default();
        let mut advance = |clock, echo, now| {
            let mut batch = Batch::default();
            (batch.clock, batch.echo) = (clock, echo);
            source.advance(&mut batch, now);
            (batch.clock, batch.echo)
        };
        // The source's clock is 50 s ahead, and a batch takes 10 ms.
        assert_eq!(advance(51_000, 990, 1_010), (51_000, 990));
        assert_eq!(advance(52_000, 1_990, 5_010), (54_996, 4_986), "3 s late, less the possible drift");
        assert_eq!(advance(56_000, 5_990, 6_001), (56_000, 5_990), "the fastest so far");
        assert_eq!(advance(7_000, 6_990, 7_010), (7_000, 6_990), "the clock went back");
        assert_eq!(advance(8_000, 7_990, 8_510), (8_499, 8_489));
    }
}
