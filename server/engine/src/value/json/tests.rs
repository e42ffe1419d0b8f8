//! Documents against `serde_json`, their memory, and their stored forms.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value as Model, json};

use super::*;

pub(super) fn document(text: &str) -> Document {
    Document::from_value(Parsed::new(text.as_bytes(), MAX_SIZE, 7).expect("valid JSON").value(), 7)
}

pub(super) fn text(value: Value<'_>) -> String {
    let mut text = Vec::new();
    value.print(|bytes| text.extend_from_slice(bytes));
    String::from_utf8(text).expect("JSON is UTF-8")
}

pub(super) fn json() -> impl Strategy<Value = Model> {
    let scalar = prop_oneof![
        1 => any::<Option<bool>>().prop_map(Model::from),
        3 => (-1..3).prop_map(Model::from),
        1 => prop_oneof![any::<i64>().prop_map(Model::from), any::<u64>().prop_map(Model::from)],
        2 => prop_oneof![any::<f64>(), (-4..4).prop_map(|halves| f64::from(halves) / 2.0)].prop_map(Model::from),
        2 => r#"[ab]?|[\x00-\x22\\é]{1,4}"#.prop_map(Model::from),
        1 => prop_oneof![245..252_usize, 1020..1026_usize].prop_map(|len| Model::from("x".repeat(len))),
    ];
    scalar.prop_recursive(3, 24, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..6).prop_map(Model::Array),
            btree_map(r"[abcé\n]", inner, 0..5).prop_map(Model::from_iter)
        ]
    })
}

#[track_caller]
fn assert_matches(actual: &Document, model: &Model) {
    let text = text(actual.root());
    assert_eq!(&text.parse::<Model>().expect("valid JSON"), model);
    assert_eq!(actual.size, document(&text).size);
    assert_eq!(actual.heap.len(), layout::WORD + actual.root().memory_bytes() + actual.garbage);
}

fn encoded(change: &Change<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    change.encode(Some(Event::Set), |part| bytes.extend_from_slice(part));
    bytes
}

fn at(name: &str) -> Location {
    Location::default().child(Step::Name(name.as_bytes()))
}

/// Changes a member of the model, and returns the same change.
fn change_model<'a>(
    model: &mut Model,
    name: &str,
    (kind, index): (u8, Index),
    new: &Model,
    parsed: &'a [Parsed<'a>],
) -> Change<'a> {
    let (object, mut location) = (model.as_object_mut().expect("the root is an object"), at(name));
    let operation = match (kind, object.get_mut(name)) {
        (0 | 1, Some(Model::Array(array))) => {
            let index = index.index(array.len() + 1);
            array.splice(index..index, vec![new.clone(); parsed.len()]);
            Operation::Insert(index, parsed)
        }
        (2, Some(Model::Array(array))) if !array.is_empty() => {
            let (index, len) = (1 + index.index(array.len()), array.len());
            *array = array[1..index].to_vec();
            Operation::Cut([0..1, index..len].into())
        }
        (3, Some(Model::Array(array))) if !array.is_empty() => {
            location.push(Step::Index(index.index(array.len())));
            *index.get_mut(array) = new.clone();
            Operation::Set(parsed[0].value())
        }
        (0..3, Some(Model::String(text))) => {
            text.push_str("\né");
            Operation::Append("\né".as_bytes())
        }
        (4.., Some(_)) => {
            object.remove(name);
            Operation::Remove
        }
        _ => {
            object.insert(name.to_owned(), new.clone());
            Operation::Set(parsed[0].value())
        }
    };
    Change { location, operation }
}

proptest! {
    #[test]
    fn the_parser_accepts_what_serde_json_accepts(
        texts in vec(
            prop_oneof![
                r"-?(0|00|7|922337203685477580[789]|1844674407370955161[56])?(\.[05]{0,2})?([eE][-+]?[039]{0,3})?",
                r#""(\\u(d83d|DE00|00e9|\+123|12)|\\["\\/bfnrtx]|[é\x1f a]){0,3}""#,
                r#"[\[{] ?(("[ab]"\n?:?)?(null|true|fals|1|\[]|\{})\t?,?){0,3}[\]}][\r\x0c]?"#,
            ],
            32,
        ),
        model in json(),
        damage: (Index, u8),
    ) {
        let mut damaged = format!("{model:#}").into_bytes();
        *damage.0.get_mut(&mut damaged) = damage.1;
        for bytes in texts.into_iter().map(String::into_bytes).chain([damaged]) {
            let ours = Parsed::new(&bytes, MAX_SIZE, 7).ok().map(|parsed| text(parsed.value()).parse::<Model>().unwrap());
            prop_assert_eq!(ours, serde_json::from_slice(&bytes).ok(), "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn text_and_cbor_give_the_same_value(model in json(), at: Index, byte: u8) {
        assert_matches(&document(&format!("{model:#}")), &model);
        let mut bytes = Vec::new();
        ciborium::into_writer(&model, &mut bytes).unwrap();
        assert_matches(&document(str::from_utf8(&cbor::to_text(&bytes).unwrap()).unwrap()), &model);
        prop_assert_eq!(cbor::to_text(&bytes[..at.index(bytes.len())]), None);
        *at.get_mut(&mut bytes) = byte;
        prop_assert!(cbor::to_text(&bytes).is_none_or(|text| text.len() <= cbor::EXPANSION * bytes.len()));
    }

    #[test]
    fn changes_match_a_model_and_replay(width in 1..40_usize, values in vec(json(), 3), steps in vec((any::<[Index; 3]>(), 0..6_u8), 30)) {
        let mut model: Model = (0..width).map(|name| (name.to_string(), json!([name]))).collect();
        let (mut primary, mut replica) = (document(&model.to_string()), document(&model.to_string()));
        for ([name, value, index], kind) in steps {
            let source = value.get(&values).to_string();
            let parsed = [(); 5].map(|()| Parsed::new(source.as_bytes(), MAX_SIZE, 7).unwrap());
            let name = name.index(width + 4).to_string();
            let change = change_model(&mut model, &name, (kind, index), value.get(&values), &parsed);
            primary.edit(&change, MAX_SIZE).unwrap();
            let mut bytes = encoded(&change);
            let mut other = replica.clone();
            replica.apply(&bytes).unwrap();
            let before = other.heap.clone();
            *index.get_mut(&mut bytes) ^= 1 << kind;
            prop_assert!(other.apply(&bytes).is_some() || other.heap == before);
        }
        assert_matches(&primary, &model);
        prop_assert_eq!(text(primary.root()), text(replica.root()));
    }
}

#[test]
fn a_wide_object_keeps_its_order_and_returns_its_memory() {
    let mut document = document("{}");
    let mut edit = |name: usize, operation| {
        document.edit(&Change { location: at(&name.to_string()), operation }, MAX_SIZE).unwrap()
    };
    (0..3000).rev().for_each(|name| edit(name, Operation::Set(Value::Null)));
    (0..3000).filter(|name| name % 1000 != 0).for_each(|name| edit(name, Operation::Remove));
    assert_eq!(text(document.root()), r#"{"2000":null,"1000":null,"0":null}"#);
    assert!(document.memory_bytes() <= 256);
}

#[test]
fn a_repeated_name_keeps_its_last_value() {
    assert_matches(&document(r#"[{"a":["x"],"b":2,"a":"y"}]"#), &json!([{"a": "y", "b": 2}]));
}

#[test]
fn documents_take_at_most_twice_their_text_also_after_updates() {
    let record = |id| json!({"id": id, "name": "Ada Lovelace", "price": 19.99, "tags": ["new", "eu"], "home": {"city": "London", "zip": null}});
    for model in [
        json!({"a": record(1), "b": record(2), "c": record(3)}),
        json!({"items": Vec::from_iter((0..1000).map(record))}),
        json!({"vector": Vec::from_iter((0..1000).map(|n| f64::from(n).sin()))}),
        (0..4000).map(|n| (format!("field:{n}"), format!("value:{n}"))).collect(),
    ] {
        let source = model.to_string();
        let mut document = document(&source);
        for round in 0..5000 {
            assert!(document.memory_bytes() <= 2 * document.size, "{round}: {source:.30}");
            let operation = Operation::Set(Value::String(&[b'x'; 30][..round % 30]));
            document.edit(&Change { location: at("note"), operation }, MAX_SIZE).unwrap();
        }
    }
}

#[test]
fn stored_changes_keep_their_form() {
    let stored: [(&[u8], _); 6] = [
        (b"\x01\x01\0\0\0\0{\"a\":[\"x\"]}", r#"{"a":["x"]}"#),
        (b"\x03\x01\x0B\0\0\0\x01\0\0\0\x01a\0\0\0\0\0y", r#"{"a":["xy"]}"#),
        (b"\x04\x01\x06\0\0\0\x01\0\0\0\x01a\x01\0\0\0\n1\n[2.0]", r#"{"a":["xy",1,[2.0]]}"#),
        (b"\x05\x01\x06\0\0\0\x01\0\0\0\x01a\0\0\0\0\x02\0\0\0", r#"{"a":[[2.0]]}"#),
        (b"\x01\x01\x06\0\0\0\x01\0\0\0\x01btrue", r#"{"a":[[2.0]],"b":true}"#),
        (b"\x02\x01\x06\0\0\0\x01\0\0\0\x01a", r#"{"b":true}"#),
    ];
    let mut document = Document::default();
    for (position, (bytes, expected)) in stored.into_iter().enumerate() {
        assert_eq!(Document::create(bytes, 7).is_some(), position == 0);
        document.apply(bytes).unwrap();
        assert_eq!((text(document.root()).as_str(), Document::event(bytes)), (expected, Some("json.set")));
        change::decode(bytes, 7, |change| (encoded(change) == bytes).then_some(())).unwrap();
    }
}

#[test]
fn typed_arrays_follow_rfc_8746() {
    let cases: [(&[u8], _); 10] = [
        (b"\xD8\x40\x42\x01\xFF", Some("[1,255]")),
        (b"\xD8\x41\x42\x01\x02", Some("[258]")),
        (b"\xD8\x4D\x44\xFE\xFF\x00\x01", Some("[-2,256]")),
        (b"\xD8\x54\x44\x00\xBE\xFF\x7B", Some("[-1.5,65504.0]")),
        (b"\xA1\x61v\xD8\x55\x44\xCD\xCC\x8C\x3F", Some(r#"{"v":[1.1]}"#)),
        (b"\xD8\x56\x48\0\0\0\0\0\0\x04\x40", Some("[2.5]")),
        (b"\xD8\x54\x42\x00\x7C", None),
        (b"\xD8\x55\x43\0\0\0", None),
        (b"\xD8\x57\x40", None),
        (&[0x81; 10_000], None),
    ];
    for (bytes, expected) in cases {
        assert_eq!(cbor::to_text(bytes).as_deref(), expected.map(str::as_bytes), "{bytes:?}");
    }
}

#[test]
fn strings_that_grow_in_turn_rarely_move() {
    let mut expected = "x".repeat(100_000);
    let mut document = document(&json!({"a": expected, "b": expected}).to_string());
    let mut moves = 0;
    for _ in 0..2000 {
        expected.push_str("line\n");
        for name in ["a", "b"] {
            let before = document.heap.len();
            document
                .edit(&Change { location: at(name), operation: Operation::Append(b"line\n") }, MAX_SIZE)
                .unwrap();
            moves += usize::from(document.heap.len() != before);
        }
    }
    assert!(moves <= 8, "{moves}");
    assert_matches(&document, &json!({"a": expected, "b": expected}));
}
