//! Random changes of every kind, after which each query must equal brute force over the keys, also on a replica.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nuthatch_engine::Rng;
use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_proto::resp::Frame;

use super::show;
use crate::SERVER;

const WORDS: [&str; 8] = ["red", "reed", "green", "grey", "blue", "black", "pink", "tan"];
const SCHEMAS: [(&str, &str); 2] = [
    ("hashes", "ON HASH PREFIX 1 doc: SCHEMA n NUMERIC t TAG INDEXMISSING body TEXT NOSTEM v"),
    (
        "documents",
        "ON JSON PREFIX 1 doc: SCHEMA $.n AS n NUMERIC $.t AS t TAG SEPARATOR , INDEXMISSING $.body AS body TEXT NOSTEM $.v AS v",
    ),
];
const VECTOR: &str = "VECTOR FLAT 6 TYPE UINT8 DIM 3 DISTANCE_METRIC L2";

/// A document's fields. A vector is three letters, whose codes are its elements.
type Fields = BTreeMap<String, String>;

#[derive(Debug)]
enum Filter {
    Tags([&'static str; 2]),
    NoTags,
    Range(usize, usize),
    Word(&'static str),
    Prefix(&'static str),
    Phrase([&'static str; 2]),
    /// The radius around the query's vector.
    Near(usize),
    Not(Box<Self>),
    And(Box<[Self; 2]>),
    Or(Box<[Self; 2]>),
}

fn word(rng: &mut Rng) -> &'static str {
    WORDS[rng.below(WORDS.len())]
}

fn vector(rng: &mut Rng) -> String {
    (0..3).map(|_| char::from(b'a' + rng.below(8) as u8)).collect()
}

fn distance(fields: &Fields, target: &str) -> Option<usize> {
    Some(fields.get("v")?.bytes().zip(target.bytes()).map(|(a, b)| usize::from(a.abs_diff(b)).pow(2)).sum())
}

impl Filter {
    fn draw(rng: &mut Rng, depth: usize) -> Self {
        let mut inner = || Self::draw(rng, depth.saturating_sub(1));
        let operands = (depth > 0).then(|| Box::new([inner(), inner()]));
        match (rng.below(if depth > 0 { 14 } else { 7 }), operands) {
            (7..=8, Some(operands)) => {
                Self::Not(Box::new(operands.into_iter().next().expect("there are two")))
            }
            (9..=10, Some(operands)) => Self::And(operands),
            (11.., Some(operands)) => Self::Or(operands),
            (0, _) => Self::Tags([word(rng), word(rng)]),
            (1, _) => Self::NoTags,
            (2, _) => Self::Range(rng.below(10), 5 + rng.below(15)),
            (3, _) => Self::Word(word(rng)),
            (4, _) => Self::Prefix(&word(rng)[..2]),
            (5, _) => Self::Phrase([word(rng), word(rng)]),
            _ => Self::Near(rng.below(40)),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Tags([a, b]) => format!("@t:{{{a}|{b}}}"),
            Self::NoTags => "ismissing(@t)".to_owned(),
            Self::Range(min, max) => format!("@n:[{min} ({max}]"),
            Self::Word(word) => (*word).to_owned(),
            Self::Prefix(prefix) => format!("@body:{prefix}*"),
            Self::Phrase([a, b]) => format!("\"{a} {b}\""),
            Self::Near(radius) => format!("@v:[VECTOR_RANGE {radius} $target]"),
            Self::Not(filter) => format!("-({})", filter.text()),
            Self::And(both) => format!("({} {})", both[0].text(), both[1].text()),
            Self::Or(both) => format!("({} | {})", both[0].text(), both[1].text()),
        }
    }

    fn matches(&self, fields: &Fields, target: &str) -> bool {
        let split = |name: &str, separator| {
            Vec::from_iter(fields.get(name).into_iter().flat_map(|text| text.split(separator)))
        };
        match self {
            Self::Tags(tags) => split("t", ',').iter().any(|tag| tags.contains(tag)),
            Self::NoTags => !fields.contains_key("t"),
            Self::Range(min, max) => number(fields).is_some_and(|n| (*min..*max).contains(&n)),
            Self::Word(word) => split("body", ' ').contains(word),
            Self::Prefix(prefix) => split("body", ' ').iter().any(|word| word.starts_with(prefix)),
            Self::Phrase(words) => split("body", ' ').windows(2).any(|pair| pair == words),
            Self::Near(radius) => distance(fields, target).is_some_and(|distance| distance <= *radius),
            Self::Not(filter) => !filter.matches(fields, target),
            Self::And(both) => both.iter().all(|filter| filter.matches(fields, target)),
            Self::Or(both) => both.iter().any(|filter| filter.matches(fields, target)),
        }
    }
}

fn number(fields: &Fields) -> Option<usize> {
    fields.get("n")?.parse().ok()
}

fn key(rng: &mut Rng) -> String {
    // Half of the keys share a slot, so that rows move within a part.
    format!(
        "{}{}{}",
        ["doc:", "doc:", "doc:", "other:"][rng.below(4)],
        ["", "{a}"][rng.below(2)],
        rng.below(40)
    )
}

/// A field's name, and its value in a hash and in JSON.
fn field(rng: &mut Rng) -> (&'static str, String, String) {
    let list =
        |rng: &mut Rng, separator| Vec::from_iter((0..=rng.below(4)).map(|_| word(rng))).join(separator);
    let quoted = |name, text: String| (name, text.clone(), format!("\"{text}\""));
    match rng.below(41) {
        0 => quoted("n", "invalid".to_owned()),
        1..=10 => {
            let number = rng.below(20).to_string();
            ("n", number.clone(), number)
        }
        11..=20 => quoted("t", list(rng, ",")),
        21..=30 => quoted("body", list(rng, " ")),
        _ => {
            let vector = vector(rng);
            ("v", vector.clone(), format!("{:?}", vector.as_bytes()))
        }
    }
}

/// Commands may fail, for example on a key of the other type.
fn change(client: &mut Connection, rng: &mut Rng) {
    let (key, other, (name, text, json)) = (key(rng), key(rng), field(rng));
    let script = "redis.call('DEL', KEYS[2]) redis.pcall('RENAME', KEYS[1], KEYS[2]) redis.pcall('HSET', KEYS[2], ARGV[1], ARGV[2])";
    let lines = match rng.below(120) {
        0..=39 => vec![format!("HSET {key} {name} '{text}'")],
        40..=69 => vec![format!("JSON.SET {key} $ {{}} NX"), format!("JSON.SET {key} $.{name} '{json}'")],
        70..=73 => vec![format!("HDEL {key} {name}"), format!("JSON.DEL {key} $.{name}")],
        74..=77 => vec![format!("HINCRBY {key} n 1"), format!("JSON.NUMINCRBY {key} $.n 1")],
        78..=81 => vec![format!("DEL {key}")],
        82..=85 => vec![format!("RENAME {key} {other}")],
        86..=89 => vec![format!("COPY {key} {other} DB {} REPLACE", rng.below(2))],
        90..=91 => vec![format!("MOVE {key} {}", rng.below(2))],
        92..=93 => vec![format!("SET {key} string PX 2")],
        94..=97 => vec![format!("PEXPIRE {key} {}", [2, 1_000_000][rng.below(2)])],
        98..=99 => vec![format!("PEXPIRE {key} 2"), format!("PERSIST {key}")],
        100..=107 => vec![format!("HPEXPIRE {key} {} FIELDS 1 {name}", [2, 1_000_000][rng.below(2)])],
        108..=111 => vec![format!("EVAL \"{script}\" 2 {key} {other} {name} '{text}'")],
        112..=114 => vec![
            "MULTI".to_owned(),
            format!("DEL {key}"),
            format!("HSET {key} {name} '{text}'"),
            "EXEC".to_owned(),
        ],
        115..=118 => vec![format!("SELECT {}", rng.below(2))],
        _ => vec!["SWAPDB 0 1".to_owned()],
    };
    for line in lines {
        client.send_line(&line);
        client.frame().expect("the server answers");
    }
}

/// The documents of the hash index and of the JSON index, from plain commands.
fn read_all(client: &mut Connection) -> [BTreeMap<String, Fields>; 2] {
    let mut all = [BTreeMap::new(), BTreeMap::new()];
    for key in client.run("KEYS doc:*").as_elements().expect("an array").iter().map(show) {
        let (index, fields): (usize, Fields) = match show(&client.run(&format!("TYPE {key}"))).as_str() {
            "hash" => {
                let reply = client.run(&format!("HGETALL {key}"));
                (
                    0,
                    reply
                        .as_elements()
                        .expect("an array")
                        .chunks(2)
                        .map(|pair| (show(&pair[0]), show(&pair[1])))
                        .collect(),
                )
            }
            "ReJSON-RL" => {
                let text = show(&client.run(&format!("JSON.GET {key}")));
                let members: BTreeMap<String, serde_json::Value> =
                    serde_json::from_str(&text).expect("an object");
                let plain = |value: serde_json::Value| match serde_json::from_value::<Vec<u8>>(value.clone())
                {
                    Ok(vector) => String::from_utf8_lossy(&vector).into_owned(),
                    Err(_) => value.to_string().replace('"', ""),
                };
                (1, members.into_iter().map(|(name, value)| (name, plain(value))).collect())
            }
            _ => continue,
        };
        if !fields.contains_key("n") || number(&fields).is_some() {
            all[index].insert(key, fields);
        }
    }
    all
}

#[derive(Debug)]
struct Query {
    index: usize,
    filter: Filter,
    target: String,
    nearest: Option<usize>,
    sorted_by: &'static str,
    page: (usize, usize),
}

impl Query {
    fn draw(rng: &mut Rng) -> Self {
        let nearest = (rng.below(3) == 0).then(|| rng.below(12));
        Self {
            index: rng.below(2),
            filter: Filter::draw(rng, 2),
            target: vector(rng),
            nearest,
            sorted_by: ["n", "body", if nearest.is_some() { "d" } else { "t" }][rng.below(3)],
            page: (rng.below(3), [0, 3, 100][rng.below(3)]),
        }
    }

    fn run(&self, client: &mut Connection) -> Frame {
        let Self { target, sorted_by, page: (offset, count), .. } = self;
        let knn = self.nearest.map(|count| format!("=>[KNN {count} @v $target AS d]")).unwrap_or_default();
        let query = format!("({}){knn}", self.filter.text());
        let options = format!(
            "SORTBY {sorted_by} RETURN 2 n d LIMIT {offset} {count} PARAMS 2 target {target} DIALECT 2"
        );
        client.run_words(&Vec::from_iter(
            ["FT.SEARCH", SCHEMAS[self.index].0, &query].into_iter().chain(options.split(' ')),
        ))
    }

    fn expected(&self, all: &BTreeMap<String, Fields>) -> String {
        let mut hits =
            Vec::from_iter(all.iter().filter(|(_, fields)| self.filter.matches(fields, &self.target)));
        let distance = |fields: &Fields| distance(fields, &self.target).filter(|_| self.nearest.is_some());
        if let Some(count) = self.nearest {
            hits.retain(|(_, fields)| distance(fields).is_some());
            hits.sort_by_key(|(_, fields)| distance(fields));
            hits.truncate(count);
        }
        hits.sort_by_key(|&(key, fields)| {
            let value = match self.sorted_by {
                "n" => number(fields).map(|number| format!("{number:09}")),
                "d" => distance(fields).map(|distance| format!("{distance:09}")),
                name => fields.get(name).cloned(),
            };
            (value.is_none(), value, key)
        });
        let mut words = vec![hits.len().to_string()];
        for (key, fields) in hits.into_iter().skip(self.page.0).take(self.page.1) {
            let values =
                [number(fields).map(|n| format!("n {n}")), distance(fields).map(|d| format!("d {d}"))];
            words.push(format!("{key} [{}]", Vec::from_iter(values.into_iter().flatten()).join(" ")));
        }
        format!("[{}]", words.join(" "))
    }
}

fn run(seed: u64) {
    let rng = &mut Rng::new(seed);
    let options = [
        "--repl-diskless-sync-delay",
        "0",
        "--search-timeout",
        "600000",
        "--maxmemory-policy",
        "allkeys-random",
    ];
    let [primary, replica] = [(); 2].map(|()| Server::standalone(SERVER, &options));
    replica.follow(&primary);
    let writer = &mut primary.connect();
    let mut hits = 0;
    for round in 0..30 {
        // Without active expiry, keys and fields that have expired stay in the index.
        writer.run(&format!("DEBUG SET-ACTIVE-EXPIRE {}", rng.below(2)));
        for _ in 0..80 {
            change(writer, rng);
        }
        let db = rng.below(2);
        writer.run(&format!("SELECT {db}"));
        for (name, schema) in SCHEMAS {
            if rng.below(10) == 0 {
                let _ = writer.ask(&format!("FT.DROPINDEX {name}"));
            }
            let _ = writer.ask(&format!("FT.CREATE {name} {schema} {VECTOR}"));
        }
        if round == 15 {
            writer.run("DEBUG RELOAD");
        } else if round % 10 == 9 {
            let evicted = primary.number("evicted_keys");
            writer.run(&format!("CONFIG SET database-maxmemory '{db} 1'"));
            eventually("keys are evicted", || primary.number("evicted_keys") > evicted);
            writer.run("CONFIG SET database-maxmemory ''");
        }
        let changed = Instant::now();
        eventually("the replica has all writes, and the short expiry times have passed", || {
            let offsets = [&primary, &replica].map(|server| server.info("master_repl_offset"));
            changed.elapsed() > Duration::from_millis(10) && replica.is_linked() && offsets[0] == offsets[1]
        });

        // Before the keys are read, which would remove those that have expired.
        let queries = Vec::from_iter((0..15).map(|_| Query::draw(rng)));
        let replies = [&primary, &replica].map(|server| {
            let client = &mut server.connect();
            client.run(&format!("SELECT {db}"));
            Vec::from_iter(queries.iter().map(|query| show(&query.run(client))))
        });
        let all = read_all(writer);
        for (number, query) in queries.iter().enumerate() {
            let expected = query.expected(&all[query.index]);
            hits += expected.matches("doc:").count();
            assert_eq!(replies[0][number], expected, "seed {seed}, round {round}: {query:?}");
            assert_eq!(replies[1][number], expected, "the replica, seed {seed}, round {round}: {query:?}");
        }
    }
    assert!(hits > 200, "only {hits} hits were compared");
}

#[test]
fn every_query_equals_brute_force() {
    simulate!();
    let seeds = std::env::var("SEARCH_SEEDS").map_or(2, |count| count.parse().unwrap());
    for seed in 0..seeds {
        run(seed);
    }
}
