//! Admission of allocations that can be far larger than the request that causes them.
//!
//! A failed allocation aborts the process, so such a command asks [`Context::memory`] before it changes anything.
//! Replies are bounded by their writer instead.

use nuthatch_proto::memory::Purpose;

use super::{CommandError, Handled};
use crate::engine::locked::StringMut;
use crate::store::context::Context;
use crate::value::Item;

/// Smaller allocations are not checked.
const LARGE: usize = 1 << 20;

/// What a temporary vector or table takes for an element beside its bytes, with the slack of growing.
pub(super) const PER_ELEMENT: usize = 64;

/// What a reply takes for an element beside its packed bytes.
pub(super) const PER_REPLY_ELEMENT: usize = 16;

pub(super) const NO_MEMORY: CommandError = CommandError::NoMemory(None);

/// Refuses the command unless `bytes` fit twice: results are copied into a reply or the replication log.
#[inline]
pub(super) fn admit(cx: &Context<'_>, bytes: usize) -> Handled {
    if bytes < LARGE {
        return Ok(());
    }
    let needed = bytes.saturating_mul(2);
    if cx.sees_expired {
        // A command from the primary has already run there.
        return announce(cx, needed, || needed);
    }
    cx.memory.reserve(needed, Purpose::Result).map_err(shortage)
}

#[cold]
fn shortage(needed: usize) -> CommandError {
    CommandError::NoMemory(Some(needed))
}

/// The same for a string that is about to be written up to `len`.
#[inline]
pub(super) fn admit_growth(cx: &Context<'_>, string: &StringMut<'_>, len: usize) -> Handled {
    if len < LARGE || len <= string.capacity() { Ok(()) } else { admit(cx, len) }
}

/// Precedes a write that will need up to `most` bytes, and is not refused for them. It fails only if the caller will run it again.
#[inline]
pub(crate) fn announce(cx: &Context<'_>, most: usize, exact: impl Fn() -> usize) -> Handled {
    if most < LARGE { Ok(()) } else { cx.memory.announce(most, &exact).map_err(shortage) }
}

/// How often a popped member is copied: into the reply, and into a record if anybody reads those.
pub(super) fn copies_of_member(cx: &Context<'_>) -> usize {
    1 + usize::from(cx.sink.reads_values())
}

/// About how long a reply with these elements is.
pub(super) fn reply_bytes<'a>(elements: impl Iterator<Item = Item<'a>>) -> usize {
    elements.map(|element| element.packed_len() + PER_REPLY_ELEMENT).sum()
}

/// Admits a result that is built from many parts, a step ahead of its growth.
#[derive(Debug, Default)]
pub(super) struct Meter {
    used: usize,
    admitted: usize,
}

impl Meter {
    pub(super) fn add(&mut self, cx: &Context<'_>, bytes: usize) -> Handled {
        self.used += bytes;
        if self.used > self.admitted {
            self.admitted = self.used + self.used / 4;
            admit(cx, self.used)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::outcome::Outcome;

    use super::*;
    use crate::testing::Bench;

    #[test]
    fn commands_that_multiply_their_input_are_refused_before_they_write() {
        let mut bench = Bench::new();
        bench.check_all(&[
            ("SETRANGE big 1999999 x", ":2000000"),
            ("SETRANGE part 99999 x", ":100000"),
            ("SET small x", "+OK"),
        ]);
        bench.check(&format!("RPUSH list{}", " part".repeat(50)), ":50");
        bench.run_words(&["SADD", "set", &"m".repeat(2_000_000)]);
        bench.run_words(&["GEOADD", "places", "1", "1", &"m".repeat(2_000_000)]);
        for half in ["half0", "half1"] {
            bench.run_words(&["SADD", half, &half.repeat(200_000)]);
        }
        bench.effects();
        bench.can_allocate = |bytes| bytes <= 3 << 20;
        for command in [
            "SETRANGE new 500000000 x",
            "SETRANGE small 500000000 x",
            "SETBIT new 4000000000 1",
            "SETBIT small 4000000000 1",
            "BITFIELD new SET u8 4000000000 1",
            "BITFIELD small SET u8 0 1 SET u8 4000000000 1",
            "APPEND big x",
            "BITOP NOT new big",
            "COPY big new",
            "DUMP big",
            "LCS big small",
            "SORT list BY * ALPHA",
            "SORT list BY nosort GET * STORE new",
            "SORT set ALPHA",
            "SUNIONSTORE new set",
            "SUNION set",
            "SUNION half0 half1",
            "ZUNIONSTORE new 2 half0 half1",
            "ZINTERSTORE new 1 places",
            "ZDIFFSTORE new 1 places",
            "ZRANGESTORE new places 0 -1",
            "GEOSEARCHSTORE new places FROMLONLAT 1 1 BYRADIUS 1 km",
        ] {
            bench.check(command, &format!("-{NO_MEMORY}"));
            assert!(matches!(bench.outcome, Outcome::Short(needed) if needed > 3 << 20), "{command}");
            assert!(bench.effects().is_empty(), "{command}");
        }
        bench.check_all(&[("SETRANGE big 1000000 x", ":2000000"), ("SETBIT big 15000000 1", ":0")]);
        bench.check("SRANDMEMBER set -2000000000", "-ERR value is out of range");
    }

    #[test]
    fn a_short_payload_may_not_expand_beyond_the_available_memory() {
        let mut bench = Bench::new();
        (0..200).for_each(|_| _ = bench.run_words(&["RPUSH", "list", &"x".repeat(10_000)]));
        let reply = bench.run_raw(&["DUMP", "list"]);
        let payload = &reply[reply.iter().position(|&byte| byte == b'\n').unwrap() + 1..reply.len() - 2];
        assert!(payload.len() < 100_000);
        let restore = [b"RESTORE".as_slice(), b"new", b"0", payload];
        bench.can_allocate = |bytes| bytes <= 3 << 20;
        assert_eq!(bench.run_words(&restore), format!("-{NO_MEMORY}"));
        assert!(matches!(bench.outcome, Outcome::Short(_)));
        bench.can_allocate = |bytes| bytes <= 6 << 20;
        assert_eq!(bench.run_words(&restore), "+OK");
    }
}
