//! Hashes that share their field names through a template, since Redis 8.10. They load as ordinary hashes.
//!
//! ```text
//! template    ID | count | name ...                  in a file, before the keys that refer to it
//! type 29     names | listpack of ID, value ...
//! type 30     listpack of ID, value ...
//! type 31     names | value ...
//! type 32     ID | value ...
//! names       0 | listpack of name ...,  or  1 | count | name ...
//! ```

use std::collections::BTreeMap;

use super::read::{Input, Malformed, Read};
use super::{Value, kind, packed};
use crate::value::{Collection, Hash, IntegerText, Item, Limits};

const NAMES_IN_LISTPACK: u64 = 0;
const NAMES_COUNTED: u64 = 1;

type Names = Vec<Vec<u8>>;

/// The templates of one file, by ID. A payload has none.
#[derive(Default)]
pub(super) struct Templates(BTreeMap<u64, Names>);

impl Templates {
    pub(super) fn is_hash(number: u8) -> bool {
        (kind::HASH_TEMPLATE_LISTPACK..=kind::HASH_TEMPLATE_ARRAY_BY_ID).contains(&number)
    }

    /// Reads a template.
    pub(super) fn define<'a>(&mut self, input: &mut impl Input<'a>) -> Read<()> {
        let id = input.length()?;
        let is_duplicate = self.0.insert(id, counted_names(input)?).is_some();
        if is_duplicate { Err(Malformed) } else { Ok(()) }
    }

    /// Reads a hash of one of the four types.
    pub(super) fn load<'a>(&self, input: &mut impl Input<'a>, number: u8, limits: &Limits) -> Read<Value> {
        let hash = match number {
            kind::HASH_TEMPLATE_LISTPACK => {
                let names = inline_names(input)?;
                from_listpack(input, limits, |_| Ok(&names))?
            }
            kind::HASH_TEMPLATE_LISTPACK_BY_ID => from_listpack(input, limits, |id| self.names(id))?,
            kind::HASH_TEMPLATE_ARRAY => {
                let names = inline_names(input)?;
                from_strings(input, &names, limits)?
            }
            kind::HASH_TEMPLATE_ARRAY_BY_ID => {
                let names = self.names(input.length()?)?;
                from_strings(input, names, limits)?
            }
            _ => return Err(Malformed),
        };
        if hash.is_empty() { Err(Malformed) } else { Ok(Value::Object(hash.into_object())) }
    }

    fn names(&self, id: u64) -> Read<&Names> {
        self.0.get(&id).ok_or(Malformed)
    }
}

fn counted_names<'a>(input: &mut impl Input<'a>) -> Read<Names> {
    let mut names = Vec::new();
    for _ in 0..input.count()? {
        input.expand(size_of::<Vec<u8>>())?;
        names.push(input.string()?.into_owned());
    }
    Ok(names)
}

fn inline_names<'a>(input: &mut impl Input<'a>) -> Read<Names> {
    match input.length()? {
        NAMES_COUNTED => counted_names(input),
        NAMES_IN_LISTPACK => {
            let listpack = input.string()?;
            let mut names = Vec::new();
            packed::listpack(&listpack, &mut |name| {
                input.expand(size_of::<Vec<u8>>())?;
                names.push(name.to_vec());
                Ok(())
            })?;
            Ok(names)
        }
        _ => Err(Malformed),
    }
}

fn from_listpack<'a, 'n>(
    input: &mut impl Input<'a>,
    limits: &Limits,
    names_of: impl FnOnce(u64) -> Read<&'n Names>,
) -> Read<Hash> {
    let listpack = input.string()?;
    let mut items = packed::listpack_items(&listpack)?;
    let Some(Item::Integer(id)) = packed::listpack_item(&mut items)? else { return Err(Malformed) };
    let mut hash = Hash::new();
    for name in names_of(id.cast_unsigned())? {
        let value = packed::listpack_item(&mut items)?.ok_or(Malformed)?;
        add(input, &mut hash, name, value.bytes(&mut IntegerText::new()), limits)?;
    }
    if packed::listpack_item(&mut items)?.is_some() { Err(Malformed) } else { Ok(hash) }
}

fn from_strings<'a>(input: &mut impl Input<'a>, names: &Names, limits: &Limits) -> Read<Hash> {
    let mut hash = Hash::new();
    for name in names {
        let value = input.string()?;
        add(input, &mut hash, name, &value, limits)?;
    }
    Ok(hash)
}

fn add<'a>(input: &impl Input<'a>, hash: &mut Hash, name: &[u8], value: &[u8], limits: &Limits) -> Read<()> {
    // Each hash gets a copy of the name, which the input has only once.
    input.expand(name.len())?;
    if hash.set(name, value, limits) { Ok(()) } else { Err(Malformed) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::format::rdb::file::RdbReader;
    use crate::format::rdb::packed::Listpack;
    use crate::format::rdb::{self, BadPayload, save};
    use crate::testing::Bench;
    use crate::value::{Item, Limits};

    /// Constructed from the format's description: no Redis 8.10 has written it.
    const FILE: &[u8] = b"REDIS0015\xf2\x07\x02\x03age\x04name\xfe\x00\
        \x1e\x01a\x10\x10\x00\x00\x00\x03\x00\x07\x01\x2a\x01\x83Ada\x04\xff\
        \x20\x01b\x07\xc0\x2a\x03Ada\xff\0\0\0\0\0\0\0\0";

    fn listpack(items: &[Item<'_>]) -> Vec<u8> {
        let mut listpack = Listpack::new();
        listpack.extend(items.iter().copied());
        let mut out = Vec::new();
        save::plain_string(&mut out, &listpack.finish());
        out
    }

    fn load(file: &[u8]) -> Result<Bench, String> {
        let bench = Bench::new();
        let (mut stats, mut rng) = (crate::Stats::default(), crate::Rng::new(0));
        let now = nuthatch_proto::ids::Timestamp(0);
        let mut cx = crate::Context::new(now, &crate::NoEffects, &mut stats, &mut rng);
        bench.engine.load(&mut cx, file).map_err(|error| error.to_string())?;
        Ok(bench)
    }

    #[test]
    fn hashes_of_a_file_get_the_names_of_their_template() {
        let mut bench = load(FILE).unwrap();
        bench.check_all(&[("HGETALL a", "[age 42 name Ada]"), ("HGETALL b", "[age 42 name Ada]")]);
    }

    #[test]
    fn the_payload_of_such_a_key_needs_no_template() {
        let mut reader = RdbReader::new(FILE).unwrap();
        for _ in 0..2 {
            let payload = reader.next_key().unwrap().unwrap().payload();
            assert!(payload.starts_with(b"\x04\x02\x03age\xc0\x2a\x04name\x03Ada\x0e\x00"));
        }
    }

    #[test]
    fn payloads_carry_their_names_and_may_lack_a_checksum() {
        let packed_names = [&[0][..], &listpack(&[Item::Bytes(b"age"), Item::Integer(7)])].concat();
        let packed_values = listpack(&[Item::Integer(0), Item::Integer(42), Item::Bytes(b"Ada")]);
        for names in [&packed_names[..], b"\x01\x02\x03age\xc0\x07"] {
            for (kind, values) in [(29, &packed_values[..]), (31, b"\xc0\x2a\x03Ada")] {
                let value = [&[kind], names, values].concat();
                let unchecked = [&value[..], b"\x0f\x00", &[0; 8]].concat();
                for payload in [rdb::with_footer(value, 15), unchecked] {
                    let mut bench = Bench::new();
                    assert_eq!(bench.run_words(&[&b"RESTORE"[..], b"h", b"0", &payload]), "+OK");
                    bench.check("HGETALL h", "[age 42 7 Ada]");
                }
            }
        }
    }

    #[test]
    fn malformed_payloads_are_refused() {
        let one_name: &[u8] = b"\x1d\x01\x01\x01f";
        for value in [
            b"\x20\x07\x01v".to_vec(),
            b"\x1f\x01\x02\x01f\x01f\x01v\x01v".to_vec(),
            [b"\x1f\x00", &listpack(&[])[..]].concat(),
            [one_name, &listpack(&[Item::Integer(0)])].concat(),
            [one_name, &listpack(&[Item::Integer(0); 3])].concat(),
        ] {
            let restored = rdb::restore(&rdb::with_footer(value, 15), &Limits::default());
            assert_eq!(restored.err(), Some(BadPayload::Format));
        }
    }

    #[test]
    fn a_later_version_loads_unless_it_holds_something_unknown() {
        let file = |magic: &[u8], item: &[u8]| [magic, b"\x00\x01k\x01v", item, b"\xff", &[0; 8]].concat();
        for magic in [b"REDIS0017", b"VALKEY081"] {
            load(&file(magic, b"")).unwrap().check("GET k", "v");
            for (item, expected) in [
                (&b"\x22\x01s\x00"[..], "(the key 's', RDB type 34)"),
                (b"\xf1", "(RDB opcode 241, at byte 14)"),
            ] {
                let error = load(&file(magic, item)).err().unwrap();
                assert!(error.contains(expected), "{error}");
            }
        }
    }

    proptest! {
        #[test]
        fn both_readers_agree_on_a_damaged_file(at in 9..FILE.len(), byte: u8) {
            let mut file = FILE.to_vec();
            file[at] = byte;
            let validate = || {
                let mut reader = RdbReader::new(&file[..])?;
                while let Some(key) = reader.next_key()? {
                    key.validate()?;
                }
                Ok::<_, crate::LoadError>(())
            };
            let loaded = load(&file).map(drop);
            let lacks_database = loaded.as_ref().is_err_and(|error| error.contains("database"));
            prop_assert!(lacks_database || loaded.is_ok() == validate().is_ok());
        }
    }
}
