//! A stored reading of the node's clocks, from which a later start works out how much time has passed.

use std::fmt;

use nuthatch_engine::TimeShift;
use nuthatch_proto::ids::Timestamp;

const VERSION: &str = "1";

/// The clocks of a node at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// The data clock, on which keys expire.
    pub data: Timestamp,
    /// What is added to times on the data clock for clients and RDB files.
    pub wall_offset: TimeShift,
    /// The machine's wall clock. On a replica it may differ from `data` plus `wall_offset`.
    pub wall: Timestamp,
    /// Milliseconds since the machine booted.
    pub uptime: u64,
    /// Identifies that boot; empty if unknown.
    pub boot: String,
}

impl ClockReading {
    /// The auxiliary field of a snapshot that holds it.
    pub const FIELD: &str = "nuthatch-clock";

    /// Reads what `Display` wrote.
    pub fn parse(text: &str) -> Option<Self> {
        let [VERSION, data, offset, wall, uptime, boot] = text.splitn(6, ' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(Self {
            data: Timestamp(data.parse().ok()?),
            wall_offset: TimeShift::from_millis(offset.parse().ok()?),
            wall: Timestamp(wall.parse().ok()?),
            uptime: uptime.parse().ok()?,
            boot: boot.to_owned(),
        })
    }
}

impl fmt::Display for ClockReading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { data, wall_offset, wall, uptime, boot } = self;
        write!(f, "{VERSION} {data} {} {wall} {uptime} {boot}", wall_offset.millis())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Every later release must read this text.
    #[test]
    fn version_1_is_read_whole() {
        let expected = ClockReading {
            data: Timestamp(1_798_430_400_000),
            wall_offset: TimeShift::from_millis(-7_200_000),
            wall: Timestamp(1_798_423_200_003),
            uptime: 61_000,
            boot: "5f0c-77".to_owned(),
        };
        assert_eq!(
            ClockReading::parse("1 1798430400000 -7200000 1798423200003 61000 5f0c-77"),
            Some(expected)
        );
        assert_eq!(ClockReading::parse("2 1 0 1 1 5f0c-77"), None);
    }

    proptest! {
        #[test]
        fn a_reading_survives_its_text(text in "1 [0-9]{1,19} -?[0-9]{1,18}( [0-9]{1,19}){2} .{0,9}") {
            let reading = ClockReading::parse(&text).unwrap();
            prop_assert_eq!(ClockReading::parse(&reading.to_string()), Some(reading));
        }
    }
}
