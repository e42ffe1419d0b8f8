//! Paths against `serde_json_path`, and what RFC 9535 does not cover.

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json_path::JsonPath;

use super::*;
use crate::value::json::tests::{document, json, text};

fn matches(source: &str, path: &str, budget: &Budget) -> Result<Vec<String>> {
    let (document, mut found) = (document(source), Vec::new());
    Path::parse(path.as_bytes(), JsonDialect::Current)?.select(document.root(), budget, |_, value| {
        found.push(text(value));
        Ok(())
    })?;
    Ok(found)
}

fn shown(source: &str, path: &str) -> String {
    matches(source, path, &Budget::of_steps(100_000))
        .map_or_else(|error| error.to_string(), |found| found.join(" "))
}

/// Leaves out where Redis differs from the RFC: comparing two missing values, and ordering booleans. Also leaves out negative
/// indexes in comparisons, which `serde_json_path` wrongly takes for missing.
fn condition() -> impl Strategy<Value = String> {
    let term = prop_oneof![
        r#"(@|@|\$)(\.[abc]|\[[01]\])? ?(==|!=|<|<=|>|>=) ?(-1|0|1|2|1\.0|1\.5|'a'|"b"|'')"#,
        r"@(\.[abc])?(==|!=)(null|true|false)",
        r"(0|1|'a')(<|>=)@",
        r"(length\(@(\.a)?\)|(count|value)\(@(\.\*|\.\.a)\)|length\(value\(@\.\*\)\))(==|!=|<|>=)[012]",
        r"!?@(\.[abc*]|\.\.[ab]|\[[01]\]|\[\?@>0\])",
    ];
    term.prop_recursive(2, 4, 2, |inner| {
        prop_oneof![
            (inner.clone(), r"&&| \|\| ", inner.clone())
                .prop_map(|(a, operator, b)| format!("{a}{operator}{b}")),
            ("!?", inner).prop_map(|(not, inner)| format!("{not}({inner})")),
        ]
    })
}

fn path() -> impl Strategy<Value = String> {
    let selector = prop_oneof![
        r#"'[abc]'|"[aé]"|'\\u0061'|'\\n'|\*"#,
        "0|-?[1-4]",
        "(0|-?[1-4])?:(0|-?[1-4])?(:(0|-?[12])?)?",
        condition().prop_map(|condition| format!("?{condition}")),
    ];
    let brackets =
        (r"(\.\.)?", vec(selector, 1..3)).prop_map(|(dots, all)| format!("{dots}[{}]", all.join(", ")));
    vec(prop_oneof![1 => r"\.\.?[abcé*]", 2 => brackets], 1..3).prop_map(|all| format!("${}", all.concat()))
}

proptest! {
    #[test]
    fn paths_agree_with_rfc_9535(values in vec(json(), 4), paths in vec(path(), 4)) {
        let value = serde_json::Value::Array(values);
        for path in paths {
            let expected = JsonPath::parse(&path).unwrap().query(&value).all();
            let found = matches(&value.to_string(), &path, &Budget::new()).unwrap();
            let found: Vec<serde_json::Value> = found.iter().map(|text| text.parse().unwrap()).collect();
            prop_assert_eq!(Vec::from_iter(&found), expected, "{} in {}", path, value);
        }
    }

    #[test]
    fn patterns_agree_with_regex_lite(
        source in r"(\(\?[ism]\))?(([aKé.]|\\[wWdsS]|\[\^?(a-k|É|\\W|\[:upper:])]|\((\?-?i:)?a\|k\))[*+?]?|[$^|]|\\[bB]){1,4}",
        texts in vec("[aAkKéÉ1 \n\r\u{212A}\u{663}]{0,4}", 16),
    ) {
        let oracle = regex_lite::Regex::new(&source).unwrap();
        let patterns = Patterns::default();
        for text in texts {
            let found = patterns.matches(source.as_bytes(), Search::Operator, false, text.as_bytes(), &Budget::new());
            prop_assert_eq!(found.unwrap(), oracle.is_match(&text), "{} in {:?}", source, text);
        }
    }

    #[test]
    fn a_damaged_path_is_evaluated_or_refused(path in path(), at: prop::sample::Index, byte: u8) {
        let (mut path, document) = (path.into_bytes(), document(r#"{"a":[1,"b",{"c":null}]}"#));
        *at.get_mut(&mut path) = byte;
        if let Err(error) = Path::parse(&path, JsonDialect::Current).and_then(|path| path.first(document.root(), &Budget::new())) {
            prop_assert!(error.to_string().starts_with("ERR invalid"), "{}", error);
        }
    }
}

#[test]
fn legacy_paths_loose_names_and_patterns() {
    let source =
        r#"{"a-b:c":[1,2],"$id":3,"😀 '":4,"s":["Ab","ba",5],"p":"^b","t":[[1,2.0],{"x":1}],"o":{"x":1}}"#;
    for (path, expected) in [
        ("a-b:c[0]", "1"),
        (".a-b:c.[-1]", "2"),
        ("$id", "3"),
        (r"['\ud83d\ude00 \'']", "4"),
        (r#"$.s[?(@ =~ "(?i)^a\\w")]"#, r#""Ab""#),
        ("$.s[?@=~$.p]", r#""ba""#),
        ("$.t[?@==$.a-b:c || @==$.o]", r#"[1,2.0] {"x":1}"#),
        ("$.t[?@[-1]==2]", "[1,2.0]"),
        ("$.s[?@.x==@.y]", ""),
        ("$.o[?length(@)==@.y]", "1"),
        ("$\n.o.x", "1"),
        ("$.s[?match(@, 'b|ba')]", r#""ba""#),
        ("$.s[?search(@, 'b') && !match(@, 'b')]", r#""Ab" "ba""#),
        ("$.o[?search('\r\n', '.')]", ""),
        ("$.t[?@.*==2]", "[1,2.0]"),
        ("$.t[?@.*!=2]", r#"{"x":1}"#),
        ("$.t[?1<@.*]", "[1,2.0]"),
        ("$.t[?@.*>$.a-b:c.*]", "[1,2.0]"),
        ("$[?@.*=~'^b'][2]", "5"),
        (r"$.s[?match(@, '\\p{Lu}.') || search(@, '(')]", r#""Ab""#),
        ("$[?count(1)>0]", "ERR invalid JSON path at position 10: the function takes a path"),
        ("$[?length(@)]", "ERR invalid JSON path at position 12: expected a comparison"),
        ("$.s[0::-9223372036854775808]", r#""Ab""#),
        ("$.s[2::9223372036854775807]", "5"),
        ("$.", "ERR invalid JSON path at position 2: expected a name or '*'"),
        ("$[1", "ERR invalid JSON path at position 3: expected ']'"),
        (r"$['\ud83d']", "ERR invalid JSON path at position 4: invalid escape"),
    ] {
        assert_eq!(shown(source, path), expected, "{path}");
    }
}

#[test]
fn expensive_paths_end_at_a_limit() {
    let deep = format!("{}1{}", "[".repeat(128), "]".repeat(128));
    let long = format!(r#"["{}"]"#, "a".repeat(10_000));
    for (source, path, cause) in [
        (&deep, format!("${}.x", "..*".repeat(20)), "work limit"),
        (&deep, format!("${}.x", "[0,0]".repeat(60)), "work limit"),
        (
            &deep,
            format!("${}{}", format!("{}[?$", "[0]".repeat(127)).repeat(30), "]".repeat(30)),
            "work limit",
        ),
        (&deep, format!("$[?{}", "(".repeat(100_000)), "more than 32 nested"),
        (&deep, format!("$[?{}", "length(".repeat(100_000)), "more than 32 nested"),
        (&deep, "$[?$..*..*<$..*..*]".to_owned(), "work limit"),
        (&deep, ".a".repeat(10_001), "more than 10000"),
        (&long, "$[?@=~'a{999}b']".to_owned(), "work limit"),
        (&long, "$[?@=~'(a{999}){999}']".to_owned(), "size limit"),
        (&long, "$[?@=~@]".to_owned(), "longer than 1024"),
    ] {
        assert!(shown(source, &path).contains(cause), "{path:.50}");
    }
}

#[test]
fn a_search_pays_for_the_text_and_not_for_the_pattern_again() {
    let source = serde_json::json!(vec!["user.name@example.test"; 2000]).to_string();
    for pattern in ["^.{1,255}$", r"^[\\w.]{1,64}@\\w{1,255}", "[0-9a-f]{8}-[0-9a-f]{12}|test$"] {
        assert_eq!(shown(&source, &format!("$[?@=~'{pattern}']")).matches("user").count(), 2000, "{pattern}");
    }
}
