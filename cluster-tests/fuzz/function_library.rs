//! The header of a function library, and the items of a FUNCTION DUMP payload: what is accepted survives a round trip.

#![cfg_attr(fuzzing, no_main)]

use crc::{CRC_64_REDIS, Crc};
use nuthatch_engine::libraries::Libraries;
use nuthatch_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut payload = [data, b"\x0a\0"].concat();
    payload.extend(Crc::<u64>::new(&CRC_64_REDIS).checksum(&payload).to_le_bytes());
    let mut libraries = Libraries::from_dump(&payload).unwrap_or_default();
    let _ = libraries.add(data);
    assert_eq!(Libraries::from_dump(&libraries.dump()), Ok(libraries));
});
