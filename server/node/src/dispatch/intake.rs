//! Requests that were read, and wait a moment while other connections are read as well.
//!
//! A client that sends one request at a time gives its thread nothing to overlap: the key is looked for at once, and the
//! processor waits for memory two or three times. So such a request is put here, its key is asked for ([`Trail`]), and it runs
//! when the connections that are ready now have all been read. What belongs to a pipeline is not put here: it is asked for
//! together, by its window.
//!
//! Invariants: every request that is put here is taken out by its connection's next step; the room is bounded, and who finds
//! none runs at once.
//!
//! Neighbours: `connection` reads and runs, `dispatch/window` finds the key.

use std::ops::Range;

use nuthatch_engine::{Engine, Trail};

use super::window::Window;

/// Longer input is run at once.
const REQUEST_MAX: usize = 512;

/// How many bytes wait here at once.
const ROOM: usize = 64 * 1024;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    /// The requests, one behind the other.
    bytes: Vec<u8>,
    /// How many of them have not been taken out.
    waiting: usize,
    trail: Trail,
}

impl Intake {
    /// Puts what a connection has read here, if it is one request for a key and there is room.
    #[inline]
    pub(crate) fn put(
        &mut self,
        engine: &Engine,
        db: usize,
        window: &mut Window,
        read: &mut [u8],
    ) -> Option<Range<usize>> {
        if read.len() > REQUEST_MAX || self.bytes.len() + read.len() > ROOM {
            return None;
        }
        let (slot, key) = window.only_key(read)?;
        self.trail.add(engine, db, slot, key);
        let start = self.bytes.len();
        self.bytes.extend_from_slice(read);
        self.waiting += 1;
        Some(start..self.bytes.len())
    }

    /// The bytes of a request, which its connection runs now.
    #[inline]
    pub(crate) fn take(&mut self, engine: &Engine, place: Range<usize>) -> &mut [u8] {
        self.trail.settle(engine);
        self.waiting -= 1;
        &mut self.bytes[place]
    }

    /// Gives the room back when nobody waits.
    #[inline]
    pub(crate) fn settle(&mut self) {
        if self.waiting == 0 {
            self.bytes.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::EngineOptions;

    use super::*;

    fn engine() -> Engine {
        Engine::new(EngineOptions { databases: 1, in_cluster: false, hash_seed: 5 })
    }

    const GET: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";

    #[test]
    fn requests_for_a_key_wait_until_they_are_taken() {
        let engine = engine();
        let (mut intake, mut window) = (Intake::default(), Window::default());
        let mut put =
            |intake: &mut Intake, read: &[u8]| intake.put(&engine, 0, &mut window, &mut read.to_vec());
        let first = put(&mut intake, GET).expect("room");
        let second = put(&mut intake, GET).expect("room");
        assert_eq!(intake.take(&engine, first), GET);
        intake.settle();
        assert_eq!(intake.take(&engine, second), GET);
        intake.settle();
        assert!(intake.bytes.is_empty());
    }

    #[test]
    fn what_is_no_single_request_for_a_key_does_not_wait() {
        let engine = engine();
        let (mut intake, mut window) = (Intake::default(), Window::default());
        let long = [b"*2\r\n$3\r\nGET\r\n$600\r\n".as_slice(), &[b'k'; 600], b"\r\n"].concat();
        for read in [&GET.repeat(2), &GET[..9], b"GET k\r\n", b"*1\r\n$4\r\nPING\r\n", b"*1\r\n!", &long[..]]
        {
            assert_eq!(intake.put(&engine, 0, &mut window, &mut read.to_vec()), None);
        }
        let mut places = Vec::new();
        while let Some(place) = intake.put(&engine, 0, &mut window, &mut GET.to_vec()) {
            places.push(place);
        }
        assert_eq!(places.len(), ROOM / GET.len());
    }
}
