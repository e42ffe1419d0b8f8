//! Random writes, each with its effect on the model, and the forms in which clients send commands.

use nuthatch_engine::Rng;
use nuthatch_harness::{Connection, Server, first_error};
use nuthatch_proto::resp::Frame;

use super::deployment::Deployment;
use super::model::{Data, Interval, Key, TAGS, TYPES, Type};
use super::plan::Feature::{Full, Functions, Large, Quotas, Sharded};
use super::plan::Features;
use super::{filters, pick};

/// Longer than any run, and far from every difference between two clocks.
const LONG_TTL_MS: i64 = 3_600_000;

/// Writes one key atomically. `n` is larger than in any earlier write.
pub(super) fn write(deployment: &Deployment, data: &mut Data, rng: &mut Rng, n: u64) {
    let key = Key { tag: pick(rng, &TAGS), kind: pick(rng, &TYPES) };
    let node = deployment.owner(key.tag);
    let mut value = data.remove(&key).unwrap_or_default();
    let select = format!("SELECT {}", key.db());
    if rng.below(10) == 0 {
        Form::Plain.run(&mut node.server.connect(), &[select, format!("DEL {key}")]);
        return;
    }
    if matches!(key.kind, Type::Lock | Type::String | Type::Field) {
        value = Default::default();
    }
    let base = value.elements.pop_if(|_| key.kind == Type::Counter).unwrap_or(0);
    value.elements.push(base + n);
    let large = |len| padded(n, if deployment.has(Large) { len } else { 0 });
    let mut lines = vec![
        select,
        match key.kind {
            Type::Lock => format!("SET {key} {n}"),
            Type::String => format!("SET {key} {}", large(300_000)),
            Type::Counter => format!("INCRBY {key} {n}"),
            Type::List => format!("RPUSH {key} {}", large(20_000)),
            Type::Set => format!("SADD {key} {n}"),
            Type::SortedSet => format!("ZADD {key} {n} {n}"),
            Type::Hash => format!("HSET {key} f{n} {}", large(20_000)),
            Type::Field => format!("HSET {key} f {n}"),
            Type::Stream => format!("XADD {key} IDMP producer {n} * f {n}"),
            Type::Json => format!("JSON.SET {key} . [] NX"),
            Type::Bloom => filters::write_filter(key, n, &mut value.elements),
        },
    ];
    lines.extend((key.kind == Type::Json).then(|| format!("JSON.ARRAPPEND {key} $ {n}")));
    if key.kind == Type::List {
        // A full rotation changes nothing.
        lines.push(format!("LMOVEM {key} {key} LEFT RIGHT COUNT 1000000 BULK"));
    }
    let ttl = match key.kind == Type::Lock {
        true => Some(pick(rng, &[1, 300, 5000])),
        false => pick(rng, &[None, Some(LONG_TTL_MS)]),
    };
    let is_evictable = deployment.has(Full) && !deployment.has(Quotas) && key.kind != Type::Field;
    let ttl = ttl.filter(|_| !is_evictable);
    let (time, _) = Interval::of(|| {
        if let Some(ttl) = ttl {
            let (prefix, fields) = if key.kind == Type::Field { ("H", " FIELDS 1 f") } else { ("", "") };
            let (suffix, base) = pick(rng, &[("", 0), ("AT", node.machine.now_ms())]);
            lines.push(format!("{prefix}PEXPIRE{suffix} {key} {}{fields}", base + ttl));
        }
        if !deployment.has(Sharded) {
            // Through another slot and back, so that a copy with half of the request would lack the key.
            let moves = [format!("RENAME {key} elsewhere"), format!("RENAME elsewhere {key}")];
            lines.splice(2..2, moves.into_iter().filter(|_| n.is_multiple_of(2)));
        }
        let form = Form::draw(&deployment.features, rng);
        let form = if form == Form::Plain && lines.len() > 2 { Form::Transaction } else { form };
        let entry = &deployment.nodes[(n / 3) as usize % deployment.nodes.len()].server;
        let is_proxied = deployment.is_cluster() && n.is_multiple_of(3);
        let mut connection = if is_proxied { entry.connect_proxy() } else { node.server.connect() };
        form.run(&mut connection, &lines)
    });
    value.expiry = ttl.map(|ttl| time.plus(ttl)).or(value.expiry);
    data.insert(key, value);
}

/// A number in a value that is longer by about `len` bytes, and says by how many.
pub(super) fn padded(n: u64, len: usize) -> String {
    if len == 0 { n.to_string() } else { format!("{n}/{len}/{}", "x".repeat(len)) }
}

/// The number in a value, if the value is whole.
pub(super) fn unpadded(text: &str) -> Option<i64> {
    let Some((n, rest)) = text.split_once('/') else { return text.parse().ok() };
    let len = rest.split_once('/')?.0.parse().ok()?;
    n.parse().ok().filter(|&n| text == padded(n as u64, len))
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Runs the commands in `ARGV`, each of which follows its number of words.
const SCRIPT: &str =
    "local i = 1 while ARGV[i] do redis.call(unpack(ARGV, i + 1, i + ARGV[i])) i = i + ARGV[i] + 1 end";

pub(super) fn load_library(server: &Server, version: usize) {
    let code = format!(
        "#!lua name=lifecycle
        redis.register_function('run', function(KEYS, ARGV) {SCRIPT} end)
        redis.register_function{{function_name='version', callback=function() return {version} end, flags={{'no-writes'}}}}"
    );
    let reply = server.try_command(&["FUNCTION", "LOAD", "REPLACE", &code]).expect("the server answers");
    assert_eq!(reply.as_error(), None);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Transaction,
    Script,
    Function,
}

impl Form {
    pub(super) fn draw(features: &Features, rng: &mut Rng) -> Self {
        let last = if features.contains(&Functions) { Self::Function } else { Self::Plain };
        pick(rng, &[Self::Plain, Self::Plain, Self::Transaction, Self::Script, last])
    }

    /// A script declares the key of the second command.
    pub(super) fn requests(self, lines: &[String]) -> Vec<Vec<String>> {
        let commands: Vec<_> = lines.iter().map(|line| words(line)).collect();
        let [name, code] = match self {
            Self::Plain => return commands,
            Self::Transaction => return [vec![words("MULTI")], commands, vec![words("EXEC")]].concat(),
            Self::Script => ["EVAL", SCRIPT],
            Self::Function => ["FCALL", "run"],
        };
        let mut request = Vec::from([name, code, "1", &commands[1][1]].map(str::to_owned));
        request
            .extend(commands.into_iter().flat_map(|words| [vec![words.len().to_string()], words].concat()));
        vec![request]
    }

    /// Sends commands that must succeed.
    #[track_caller]
    pub(super) fn run(self, connection: &mut Connection, lines: &[String]) -> Vec<Frame> {
        let replies = connection.ask_all(&self.requests(lines)).expect("the server answers");
        assert_eq!(first_error(&replies), None, "{self:?} {:.60}", lines.join("; "));
        replies
    }
}
