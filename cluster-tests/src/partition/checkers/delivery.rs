//! Published messages: heard once, in order, soon, and by all who listen while nothing is broken.
//!
//! Nobody promises that a message arrives while nodes fail. But whoever was subscribed from before it was published until well
//! after must have heard one that was published when the cluster had been whole for a while; and nobody may ever hear one
//! twice on a connection, one that nobody published, or two of one publisher at one node in the wrong order.

use std::collections::{BTreeMap, BTreeSet};

use crate::partition::history::{Effect, Fault, Micros};
use crate::partition::messages::{Hearing, Publication};

/// How long after a message nothing must be broken, and somebody still listen, for it to be judged.
pub const MARGIN: Micros = 1_000_000;

/// How long such a message may take, on a machine that has more to do than it can. In the runs of all scenarios it was an eighth of a second.
pub const LIMIT: Micros = 5_000_000;

/// How long after a cluster has become whole its nodes may take to connect to one another anew, on a machine that has more to do than it
/// can.
const SETTLING: Micros = 1_000_000;

/// How long nothing must happen for messages to be judged: enough to hear some after the cluster has settled.
pub const CALM: Micros = SETTLING + MARGIN + 1_000_000;

/// What was found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// How many messages should have been heard, by each who listened.
    pub judged: usize,
    /// How many of those were published after the first fault.
    pub judged_late: usize,
    /// Nodes at which somebody listened, and should have heard none of the latter: nobody did so any more when all was calm.
    pub unheard: BTreeSet<usize>,
    /// How many were not.
    pub missing: usize,
    /// The longest time that one took of those that were heard.
    pub longest: Micros,
    /// How many were heard twice on one connection.
    pub twice: usize,
    /// How many nobody had published by then.
    pub impossible: usize,
    /// How many came after a later one of the same publisher.
    pub overtaken: usize,
    /// One that was not heard, and at which node.
    pub first_missing: Option<(Publication, usize)>,
}

impl Findings {
    /// How many there are.
    pub fn wrong(&self) -> usize {
        self.missing + self.twice + self.impossible + self.overtaken
    }
}

/// Counts the acknowledged messages that a connection missed although it went on to hear a later one of their publisher.
pub(in crate::partition) fn silent_gaps(publications: &[Publication], hearings: &[Hearing]) -> usize {
    let by_message: BTreeMap<_, _> = publications.iter().map(|one| (one.message, one)).collect();
    let mut gaps = 0;
    for hearing in hearings {
        let heard: BTreeSet<u64> = hearing.heard.iter().map(|&(_, message)| message).collect();
        let mut latest = BTreeMap::new();
        for one in heard.iter().filter_map(|message| by_message.get(message)) {
            latest.insert((one.publisher, one.node), one.message);
        }
        let is_skipped = |one: &&Publication| {
            one.answer.effect() == Effect::Happened
                && one.from > hearing.from
                && !heard.contains(&one.message)
                && latest.get(&(one.publisher, one.node)) > Some(&one.message)
        };
        gaps += publications.iter().filter(is_skipped).count();
    }
    gaps
}

/// Judges what was heard.
pub fn check(publications: &[Publication], hearings: &[Hearing], faults: &[Fault]) -> Findings {
    let published: BTreeMap<u64, &Publication> =
        publications.iter().map(|publication| (publication.message, publication)).collect();
    let is_calm = |publication: &&Publication| {
        let disturbs = |fault: &Fault| {
            let healthy = fault.healthy.unwrap_or(Micros::MAX - SETTLING);
            fault.from <= publication.to + MARGIN && publication.from <= healthy + SETTLING
        };
        publication.answer.effect() == Effect::Happened && !faults.iter().any(disturbs)
    };
    let calm: Vec<_> = publications.iter().filter(is_calm).collect();
    let first_fault = faults.iter().map(|fault| fault.from).min().unwrap_or(Micros::MAX);
    let mut findings = Findings::default();
    findings.unheard.extend(hearings.iter().map(|hearing| hearing.listens_at));
    for Hearing { listens_at, from, to, heard } in hearings {
        let (mut seen, mut latest) = (BTreeMap::new(), BTreeMap::new());
        for (at, message) in heard {
            let Some(publication) = published.get(message).filter(|publication| publication.from <= *at)
            else {
                findings.impossible += 1;
                continue;
            };
            findings.twice += usize::from(seen.insert(*message, *at).is_some());
            // One that was not answered may have been under way for a while.
            if publication.answer.effect() == Effect::Happened {
                let latest = latest.entry((publication.publisher, publication.node)).or_insert(0);
                findings.overtaken += usize::from(*message < *latest);
                *latest = (*latest).max(*message);
            }
        }
        let was_there =
            |publication: &&&Publication| *from < publication.from && publication.to + MARGIN < *to;
        for publication in calm.iter().filter(was_there) {
            findings.judged += 1;
            if publication.from > first_fault {
                findings.judged_late += 1;
                findings.unheard.remove(listens_at);
            }
            if let Some(at) = seen.get(&publication.message) {
                findings.longest = findings.longest.max(at.saturating_sub(publication.to));
            } else {
                findings.missing += 1;
                findings.first_missing.get_or_insert((**publication, *listens_at));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::history::Answer;

    #[test]
    fn a_gap_is_silent_only_if_the_connection_hears_a_later_message() {
        let publications = [1, 2, 3].map(|message| publication(message, message * 10));
        let gaps = |from, heard: &[u64]| {
            let heard = heard.iter().map(|&message| (50, message)).collect();
            silent_gaps(&publications, &[Hearing { listens_at: 0, from, to: 99, heard }])
        };
        assert_eq!([gaps(0, &[1, 2, 3]), gaps(0, &[1]), gaps(25, &[3]), gaps(0, &[1, 3])], [0, 0, 0, 1]);
    }

    fn publication(message: u64, from: Micros) -> Publication {
        Publication { publisher: 1, node: 0, message, from, to: from + 10, answer: Answer::Ok }
    }

    #[track_caller]
    fn check_heard(heard: &[(Micros, u64)], faults: &[Fault], expected: [usize; 5]) {
        let publications = [publication(1, 100), publication(2, 200), publication(3, 300)];
        let hearing = Hearing { listens_at: 1, from: 50, to: 3 * MARGIN, heard: heard.to_vec() };
        let Findings { judged, missing, twice, impossible, overtaken, .. } =
            check(&publications, &[hearing], faults);
        assert_eq!([judged, missing, twice, impossible, overtaken], expected);
    }

    #[test]
    fn whoever_listens_hears_all_of_it_once_and_in_order() {
        check_heard(&[(105, 1), (205, 2), (305, 3)], &[], [3, 0, 0, 0, 0]);
        check_heard(&[(105, 1), (305, 3)], &[], [3, 1, 0, 0, 0]);
        check_heard(&[(105, 1), (205, 2), (206, 2), (305, 3)], &[], [3, 0, 1, 0, 0]);
        check_heard(&[(105, 1), (106, 2), (205, 2), (305, 3)], &[], [3, 0, 0, 1, 0]);
        check_heard(&[(105, 1), (305, 3), (306, 2)], &[], [3, 0, 0, 0, 1]);
    }

    #[test]
    fn a_message_that_comes_late_is_found() {
        let longest = |faults: &[Fault]| {
            let heard = vec![(105, 1), (210 + LIMIT + 1, 2)];
            let hearing = Hearing { listens_at: 1, from: 50, to: 2 * LIMIT, heard };
            let findings = check(&[publication(1, 100), publication(2, 200)], &[hearing], faults);
            assert_eq!(findings.wrong(), 0);
            findings.longest
        };
        assert_eq!(longest(&[]), LIMIT + 1);
        let fault = |from| Fault { from, to: from + 10, healthy: Some(from + 20), ..Fault::default() };
        assert_eq!(longest(&[fault(300)]), 0, "it may have been lost");
        assert_eq!(longest(&[fault(300 + MARGIN)]), LIMIT + 1, "it should have come by then");
    }

    #[test]
    fn it_is_known_what_was_judged_after_a_fault() {
        let fault =
            Fault { from: 3 * CALM, to: 3 * CALM + 1, healthy: Some(3 * CALM + 1), ..Fault::default() };
        let publications = [publication(1, 100), publication(2, 4 * CALM), publication(3, 5 * CALM)];
        let heard = vec![(105, 1), (4 * CALM + 5, 2), (5 * CALM + 5, 3)];
        let hearing = Hearing { listens_at: 1, from: 50, to: 6 * CALM, heard };
        // Nobody listens there any more when the fault is over.
        let early = Hearing { listens_at: 2, from: 50, to: 2 * CALM, heard: vec![(105, 1)] };
        let findings = check(&publications, &[hearing, early], &[fault]);
        assert_eq!((findings.judged, findings.judged_late, findings.missing), (4, 2, 0));
        assert_eq!(findings.unheard, BTreeSet::from([2]));
    }

    #[test]
    fn what_is_published_while_something_is_broken_may_be_missed() {
        let fault = Fault { from: 150, to: 160, healthy: Some(170), ..Fault::default() };
        check_heard(&[(105, 1)], &[fault], [0, 0, 0, 0, 0]);
    }
}
