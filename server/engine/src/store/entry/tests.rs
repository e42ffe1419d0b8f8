//! Tests of the layout of entries.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::store::codec::Encoder;
use crate::value::List;

fn text(entry: &Entry) -> &[u8] {
    entry.string_bytes()
}

#[test]
fn sizes_are_those_the_design_counts_with() {
    let shape = |form| Shape { form, key_len: 16, value_len: 64 };
    assert_eq!(shape(INLINE).layout().size(), 88);
    assert_eq!(shape(INLINE | DEADLINE).layout().size(), 96);
}

#[test]
fn a_key_of_any_length_is_kept() {
    for len in [0, 1, 16_383, 16_384, 65_535, 65_536, 100_000] {
        let key = vec![7; len];
        let mut entry = Entry::string(&key, b"value", Some(Timestamp(9)));
        entry.set_mark(0xabcd);
        entry.set_string(&[1; 5000], None);
        assert_eq!((entry.key(), text(&entry), entry.mark()), (&key[..], &[1; 5000][..], 0xabcd));
        let entry = entry.renamed(b"other");
        assert_eq!((entry.key(), text(&entry)), (&b"other"[..], &[1; 5000][..]));
    }
}

#[test]
fn an_object_moves_with_its_entry() {
    let mut entry = Entry::object(b"k", Object::List(List::default()), None);
    entry.set_deadline(Some(Timestamp(5)));
    assert_eq!((entry.kind(), entry.deadline()), (Some(Kind::List), Some(Timestamp(5))));
    let copy = entry.copied(b"c");
    let mut entry = entry.renamed(b"r");
    assert!(entry.object_mut().is_some());
    entry.set_string(b"now a string", None);
    assert_eq!((entry.kind(), copy.kind()), (Some(Kind::String), Some(Kind::List)));
    assert_eq!((entry.key(), copy.key()), (&b"r"[..], &b"c"[..]));
}

/// The frame is made up and never read, so that Miri can run this without zstd.
#[test]
fn an_encoding_moves_with_its_entry_and_is_dropped_once() {
    let dictionary = Encoder::untrained(Arc::default()).dictionary;
    for frame in [&[7; 20][..], &[7; 50_000]] {
        let encoding =
            Encoding::new(&dictionary, encoding::Contents::string(100_000).unwrap(), Streak::default());
        encoding.count(frame, 1);
        let mut entry = Entry::build_encoded(b"k", Body::string(frame, None), None, Some(encoding));
        entry.set_deadline(Some(Timestamp(5)));
        assert!(entry.streak_mut().is_some());
        let mut entry = entry.renamed(b"another");
        assert_eq!(
            (entry.key(), entry.as_string().len(), entry.as_string().stored),
            (&b"another"[..], 100_000, frame)
        );
        assert_eq!(Arc::strong_count(&dictionary), 2);
        entry.set_string(b"plain", None);
        assert_eq!((entry.encoding().is_none(), Arc::strong_count(&dictionary)), (true, 1));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Set(Vec<u8>, Option<u64>),
    Write(usize, Vec<u8>),
    Deadline(Option<u64>),
    Rename(Vec<u8>),
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = || {
        prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..200),
            (3900..4300usize).prop_map(|len| vec![b'x'; len]),
            (INLINE_MAX - 9..INLINE_MAX + 9).prop_map(|len| vec![b'y'; len]),
        ]
    };
    let deadline = || proptest::option::of(any::<u64>());
    prop_oneof![
        (bytes(), deadline()).prop_map(|(value, deadline)| Step::Set(value, deadline)),
        (0..5000usize, bytes()).prop_map(|(offset, value)| Step::Write(offset, value)),
        deadline().prop_map(Step::Deadline),
        bytes().prop_map(Step::Rename),
    ]
}

proptest! {
    #[test]
    fn an_entry_behaves_like_its_parts(steps in proptest::collection::vec(step(), 1..20)) {
        let (mut key, mut value, mut deadline) = (b"key".to_vec(), b"value".to_vec(), None);
        let mut entry = Entry::string(&key, &value, deadline);
        entry.set_mark(77);
        for step in steps {
            match step {
                Step::Set(new, at) => {
                    deadline = at.map(Timestamp);
                    entry.set_string(&new, deadline);
                    value = new;
                }
                Step::Write(offset, bytes) => {
                    entry.write_at(offset, &bytes);
                    write_into(&mut value, offset, &bytes);
                }
                Step::Deadline(at) => {
                    deadline = at.map(Timestamp);
                    entry.set_deadline(deadline);
                }
                Step::Rename(new) => {
                    entry = entry.renamed(&new);
                    key = new;
                }
            }
            prop_assert_eq!(entry.key(), &key[..]);
            prop_assert_eq!(text(&entry), &value[..]);
            prop_assert_eq!(entry.deadline(), deadline);
            prop_assert_eq!(entry.mark(), 77);
        }
    }
}
