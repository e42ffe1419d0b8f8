//! A cache that is clearly too large or too small, and key patterns that fill it unread.

use std::time::Duration;

use super::{Finding, Risk, Severity};
use crate::insight::{self, Group, Report};
use crate::session::Session;

/// A longer scan leaves out the patterns.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);
/// The most misses at half the memory, and at double, as multiples of the present ones.
const HALF_MAX: f64 = 1.05;
const DOUBLE_MAX: f64 = 0.7;
/// A pattern fills the cache with this share of its memory, of which `UNREAD_MIN` is unread.
const SHARE_MIN: f64 = 0.25;
const UNREAD_MIN: f64 = 0.9;
/// With fewer reads, the cache may only have been loaded.
const READS_MIN: u64 = 10_000;

/// Empty if the node's release or the user's permissions lack the report.
pub(super) async fn findings(session: &Session) -> Vec<Finding> {
    let Ok(mut reply) = insight::ask(session, &session.seed).await else { return Vec::new() };
    if reply.report.reads >= READS_MIN {
        let Ok(scanned) = insight::wait_for_scan(session, &session.seed, reply, SCAN_TIMEOUT).await else {
            return Vec::new();
        };
        reply = scanned;
    }
    risks(&reply.report).into_iter().map(|risk| Finding { risk, nodes: Vec::new() }).collect()
}

fn risks(report: &Report) -> Vec<Risk> {
    let mut risks = Vec::new();
    let mut note = |check, problem: String, remedy: &'static str| {
        risks.push(Risk { check, severity: Severity::Note, problem: problem.into(), remedy: remedy.into() });
    };
    if !report.unreachable.is_empty() {
        return Vec::new();
    }
    let [_, half, now, double, _] = &report.sizes;
    let double = double.relative_misses.filter(|&misses| double.safe && misses < DOUBLE_MAX);
    if let Some(misses) = double {
        note(
            "cache-too-small",
            format!("Twice the memory would remove {:.0} % of the misses.", (1.0 - misses) * 100.0),
            "See `nuthatch insight`. Raise the memory limit or add shards.",
        );
    } else if half.safe && half.relative_misses.is_some_and(|misses| misses < HALF_MAX) {
        note(
            "cache-too-large",
            "Half the memory would add less than 5 % to the misses.".to_owned(),
            "See `nuthatch insight`. Lower the memory limit or remove shards.",
        );
    }
    let share = |group: &Group| {
        now.memory_bytes.map(|limit| group.bytes as f64 / limit as f64).or(group.memory_share)
    };
    for group in report.groups.iter().flatten().filter(|_| report.reads >= READS_MIN) {
        if let Some(share) = share(group).filter(|&share| share >= SHARE_MIN)
            && group.unread_share >= Some(UNREAD_MIN)
        {
            note(
                "unread-keys",
                format!(
                    "Keys like `{}` take {:.0} % of the memory, and almost none is read.",
                    group.pattern,
                    share * 100.0
                ),
                "Stop caching them, or give them a shorter TTL. A queue's keys also count as unread.",
            );
        }
    }
    risks
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn checks(half: (f64, bool), double: f64, (bytes, unread): (u64, f64)) -> Vec<&'static str> {
        let size = |misses: f64, safe: bool| json!({ "factor": 1, "memory_bytes": 1000, "status": "", "safe": safe, "relative_misses": misses });
        let report = json!({
            "seconds": 60, "reads": READS_MIN, "scanning": false, "unreachable": [],
            "sizes": [size(3.0, true), size(half.0, half.1), size(1.0, true), size(double, true), size(0.1, true)],
            "groups": [{ "pattern": "a:*", "bytes": bytes, "memory_share": 1, "unread_share": unread }],
        });
        risks(&serde_json::from_value(report).unwrap()).iter().map(|risk| risk.check).collect()
    }

    #[test]
    fn only_clear_cases_are_named() {
        assert_eq!(checks((1.06, true), 0.71, (900, 0.8)), [""; 0]);
        assert_eq!(checks((1.0, false), 1.0, (200, 1.0)), [""; 0]);
        assert_eq!(checks((1.04, true), 1.0, (250, 0.9)), ["cache-too-large", "unread-keys"]);
        assert_eq!(checks((1.04, true), 0.69, (0, 0.0)), ["cache-too-small"]);
    }
}
