//! Scripts against a host that knows a few words: what they return, what they see, what they may not do.

mod interpreter;

use std::cell::RefCell;
use std::sync::Arc;

use nuthatch_proto::memory::Purpose;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use crate::{
    Control, Digest, Host, Invocation, NotRun, Outcome, Rejected, Retention, Script, Scripts, Source, Vm,
};

/// Answers to a few words as a server would.
#[derive(Default)]
struct Words {
    /// Set by the word `kill`.
    killed: bool,
    /// Whether the last command was put off. Each is, once.
    has_waited: bool,
}

impl Host for Words {
    fn is_permitted(&self, _: Args<'_>) -> Option<bool> {
        Some(true)
    }

    fn poll(&mut self) -> Control {
        if self.killed { Control::Kill } else { Control::Suspend }
    }

    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Result<(), NotRun> {
        self.has_waited = !self.has_waited;
        if self.has_waited {
            return Err(NotRun::Later);
        }
        let mut writer = ReplyWriter::new(reply, protocol);
        match args.at(0) {
            b"echo" => writer.bulk(args.at(1)),
            b"ok" => writer.ok(),
            b"count" => writer.count(args.len()),
            b"null" => writer.null(),
            b"none" => writer.null_array(),
            b"fail" => writer.error("WRONG thing"),
            b"yes" => writer.boolean(true),
            b"half" => writer.double(0.5),
            b"list" => {
                writer.array(2);
                writer.integer(1);
                writer.bulk(b"two");
            }
            b"map" => {
                writer.map(1);
                writer.bulk(b"k");
                writer.bulk(b"v");
            }
            b"kill" => self.killed = true,
            _ => return Err(NotRun::Rejected(Rejected(b"ERR no such word".to_vec()))),
        }
        Ok(())
    }
}

/// One interpreter, and the scripts that were run on it.
struct Bench {
    vm: RefCell<Vm>,
    scripts: Scripts,
    protocol: Protocol,
    limit: usize,
}

impl Bench {
    fn new() -> Self {
        Self::with_limit(1 << 30)
    }

    fn with_limit(limit: usize) -> Self {
        let mut vm = Vm::new().expect("an interpreter");
        vm.set_limit(limit);
        Self { vm: RefCell::new(vm), scripts: Scripts::default(), protocol: Protocol::Resp2, limit }
    }

    /// The reply of a script, its line ends as spaces; the script's name in errors as `SHA`.
    fn run(&self, code: &str, words: &[&str], keys: usize) -> String {
        let digest = Digest::of(code.as_bytes());
        let source = Source::new(digest, code.as_bytes()).map(Arc::new).expect("a first line");
        let mut vm = self.vm.borrow_mut();
        let script = match vm.compile(source, &self.scripts, Retention::Evictable) {
            Ok(script) => script,
            Err(error) => return String::from_utf8_lossy(&error).into_owned(),
        };
        self.call(&mut vm, script, words, keys).replace(&digest.to_string(), "SHA")
    }

    fn call(&self, vm: &mut Vm, script: Arc<Script>, words: &[&str], keys: usize) -> String {
        let words: OwnedArgs = words.iter().collect();
        let (keys, args) = (words.as_args().take(keys), words.as_args().skip(keys));
        let mut out = Vec::new();
        // A reply grows by a quarter, so this cuts it at about 60 MiB.
        let memory = |bytes| bytes < 12 << 20;
        let mut reply = ReplyWriter::new(&mut out, self.protocol).metered(&memory, Purpose::AtomicReply);
        let mut host = Words::default();
        let mut outcome = vm.run(Invocation { script, keys, args }, &mut host, &mut reply);
        while outcome == Outcome::Suspended {
            vm.set_limit(self.limit);
            outcome = vm.resume(&mut host, &mut reply);
        }
        vm.tidy();
        let text = String::from_utf8_lossy(&out).replace("\r\n", " ");
        text.trim_end().to_owned()
    }

    #[track_caller]
    fn check(&self, code: &str, expected: &str) {
        assert_eq!(self.run(code, &[], 0), expected, "{code}");
    }

    #[track_caller]
    fn check_all(&self, cases: &[(&str, &str)]) {
        for (code, expected) in cases {
            self.check(code, expected);
        }
    }
}

#[test]
fn values_of_lua_become_replies() {
    let mut bench = Bench::new();
    let cases = [
        ("return 'hello'", "$5 hello"),
        ("return 100.9", ":100"),
        ("return -3.9", ":-3"),
        ("return true", ":1"),
        ("return {1, 'b', {true}, nil, 3}", "*3 :1 $1 b *1 :1"),
        ("return {ok = 'fine\\r\\nthen'}", "+fine  then"),
        ("return {err = 'MY error'}", "-MY error"),
        ("return {{err = 'MY error'}}", "*1 -MY error"),
        ("return _G", "*0"),
        ("local t = {} t[1] = t return t", "-ERR reached lua stack limit"),
    ];
    bench.check_all(&cases);
    bench.check_all(&[
        ("return", "$-1"),
        ("return false", "$-1"),
        ("return {double = 0.5}", "$3 0.5"),
        ("return {map = {k = 'v'}}", "*2 $1 k $1 v"),
        ("return {big_number = '12'}", "$2 12"),
        ("return {verbatim_string = {format = 'txt', string = 'x'}}", "$1 x"),
    ]);
    bench.protocol = Protocol::Resp3;
    bench.check_all(&cases);
    bench.check_all(&[
        ("return", "_"),
        ("return true", ":1"),
        ("redis.setresp(3) return true", "#t"),
        ("return true", ":1"),
        ("return {double = 0.5}", ",0.5"),
        ("return {map = {k = 'v'}}", "%1 $1 k $1 v"),
        ("return {set = {k = true}}", "~1 $1 k"),
        ("return {big_number = '12'}", "(12"),
        ("return {verbatim_string = {format = 'txt', string = 'x'}}", "=5 txt:x"),
    ]);
}

#[test]
fn replies_become_values_of_lua() {
    let bench = Bench::new();
    bench.check_all(&[
        ("return type(redis.call('count', 'x', 1, 2.5))", "$6 number"),
        ("return redis.call('echo', 2.5)", "$3 2.5"),
        ("return redis.call('echo', 12)", "$2 12"),
        ("return redis.call('ok').ok", "$2 OK"),
        ("return {redis.call('null') == false, redis.call('none') == false}", "*2 :1 :1"),
        ("local l = redis.call('list') return {#l, l[1] + 1, l[2]}", "*3 :2 :2 $3 two"),
        ("return redis.call('map')", "*2 $1 k $1 v"),
        ("redis.setresp(3) return redis.call('map').map.k", "$1 v"),
        ("redis.setresp(3) return redis.call('half').double * 4", ":2"),
        ("redis.setresp(3) return {redis.call('null') == nil, redis.call('yes') == true}", "*2 :1 :1"),
    ]);
    assert_eq!(
        bench.run("return {KEYS[1], #KEYS, ARGV[1], #ARGV}", &["k", "a", "b"], 1),
        "*4 $1 k :1 $1 a :2"
    );
}

#[test]
fn errors_say_which_script_and_where() {
    let bench = Bench::new();
    bench.check_all(&[
        ("return redis.call('fail')", "-WRONG thing script: SHA, on @user_script:1."),
        ("\n\nredis.call('huh')", "-ERR no such word script: SHA, on @user_script:3."),
        ("return redis.pcall('fail')", "-WRONG thing"),
        ("return redis.pcall('fail').err", "$11 WRONG thing"),
        ("error('oops')", "-ERR user_script:1: oops script: SHA, on @user_script:1."),
        ("error({err = 'MY error'})", "-MY error script: SHA, on @user_script:1."),
        ("return redis.error_reply('MY error')", "-MY error"),
        ("return redis.status_reply('fine')", "+fine"),
        ("redis.call()", "-ERR Please specify at least one argument for this redis lib call script: SHA, on @user_script:1."),
        ("redis.call('echo', {})", "-ERR Lua redis lib command arguments must be strings or integers script: SHA, on @user_script:1."),
        ("return pcall(redis.call, 'fail')", "$-1"),
        ("local ok, e = pcall(redis.call, 'fail') return {type(e), e}", "*2 $6 string $11 WRONG thing"),
        ("local ok, e = pcall(error, 'x') return e", "$1 x"),
        ("local ok, e = pcall(bit.band) return e", "$54 bad argument #1 to '?' (number expected, got no value)"),
        ("local ok, e = xpcall(function() redis.call('fail') end, function(e) return e.err end) return e", "$11 WRONG thing"),
        ("local t = {} for i = 1, 30 do t[i] = i end return select('#', pcall(unpack, t))", ":31"),
        ("return redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return redis.log(redis.LOG_DEBUG, 'x')", "$-1"),
    ]);
    let compile = bench.run("return {", &[], 0);
    assert!(compile.starts_with("ERR Error compiling script (new function): user_script:1: "), "{compile}");
}

#[test]
fn what_scripts_see_they_cannot_change() {
    let bench = Bench::new();
    for code in [
        "x = 1",
        "redis.call = 1",
        "string.rep = 1",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "rawset(redis, 'x', 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "setmetatable(getmetatable(_G), {})",
        "table.insert(math, 1)",
        "table.insert(_G, 1, 1)",
        "select(2, pairs(redis)).call = 1",
        "setmetatable({}, {__newindex = cjson}).x = 1",
        "loadstring('x = 1')()",
        "load(function() return nil end) KEYS = 1",
        "coroutine.wrap(function() y = 1 end)()",
    ] {
        let reply = bench.run(code, &[], 0);
        assert!(reply.contains("Attempt to modify a readonly table script: SHA"), "{code}: {reply}");
    }
    for name in
        ["x", "print", "dofile", "loadfile", "io", "require", "setfenv", "getfenv", "newproxy", "debug"]
    {
        let reply = bench.run(&format!("return {name}"), &[], 0);
        let expected = format!(
            "-ERR user_script:1: Script attempted to access nonexistent global variable '{name}' script: SHA, on @user_script:1."
        );
        assert_eq!(reply, expected);
    }
    bench.check("for k in pairs(redis) do if k == 'call' then return 1 end end", ":1");
    bench.check("return {type(os.clock()), os.time}", "*1 $6 number");
    bench.check("return getmetatable('').__index.upper('a')", "$1 A");
    bench.check("return loadstring('\\27Lua') == nil", ":1");
    bench.check("return loadstring('return redis.call(\"echo\", \"x\")')()", "$1 x");
}

#[test]
fn nothing_of_a_script_is_left_for_the_next() {
    let bench = Bench::new();
    assert_eq!(bench.run("KEYS[1] = 'changed' return KEYS[1]", &["k"], 1), "$7 changed");
    bench.check("return #KEYS", ":0");
    bench.check("redis.setresp(3) collectgarbage('stop') return collectgarbage('count') > 0", ":1");
    bench.check("return true", ":1");
}

#[test]
fn no_script_outlives_its_end() {
    let bench = Bench::new();
    for code in [
        "redis.call('kill') while true do end",
        "redis.call('kill') while true do load(function() while true do end end) end",
        "redis.call('kill') xpcall(function() error(1) end, function() while true do end end)",
        "redis.call('kill') while true do pcall(function() while true do end end) end",
        "redis.call('kill') while true do xpcall(function() while true do end end, function() return 1 end) end",
        "redis.call('kill') local f = function() while true do end end while true do coroutine.resume(coroutine.create(f)) end",
    ] {
        let reply = bench.run(code, &[], 0);
        assert!(reply.contains("Script killed by user with SCRIPT KILL..."), "{code}: {reply}");
        bench.check("return 1", ":1");
    }
}

#[test]
fn memory_has_a_limit_and_the_interpreter_goes_on() {
    let bench = Bench::new();
    // A hundred megabytes and more in strings of their own, and as many in one.
    let code =
        "local t = {} for i = 1, 120 do t[i] = string.rep('x', 1048576) .. i end return #table.concat(t)";
    bench.check(code, ":125829372");
    let reply = bench.run("local s = string.rep('x', 1024 * 1024) while true do s = s .. s end", &[], 0);
    assert!(reply.contains("not enough memory"), "{reply}");
    assert!(bench.vm.borrow().memory() < 64 * 1024 * 1024, "what it left is collected");
    // What it left is garbage, and no burden of the next one.
    bench.check("return #string.rep('x', 32 * 1024 * 1024)", ":33554432");
    let reply = bench.run("local function f() return f() + 1 end return f()", &[], 0);
    assert!(reply.contains("stack overflow"), "{reply}");
    let code = "local s, t = string.rep('x', 1048576), {} for i = 1, 600 do t[i] = s end return t";
    let reply = bench.run(code, &[], 0);
    assert_eq!(reply, "-ERR the reply of the script is too long");
}

#[test]
fn a_compiled_script_is_found_while_it_is_cached() {
    let bench = Bench::new();
    let is_found = |text: &str| {
        let (vm, text) = (bench.vm.borrow(), text.as_bytes());
        [vm.find(Digest::of(text), &bench.scripts), vm.find_text(text, &bench.scripts)]
            .map(|found| found.is_some())
    };
    for number in 0..10_000 {
        bench.check(&format!("return {number}"), &format!(":{number}"));
        assert_eq!(is_found("return 0"), [true; 2], "it is used all the time");
    }
    assert_eq!([is_found("return 7"), is_found("return 9999")], [[false; 2], [true; 2]]);
    bench.scripts.flush();
    assert_eq!(is_found("return 9999"), [false; 2]);
}

#[test]
fn a_script_can_be_suspended_where_lua_cannot_yield() {
    let bench = Bench::new();
    let spin = "local function spin(word) for i = 1, 200000 do end return redis.call('echo', word) end";
    for (code, expected) in [
        ("return select(2, pcall(spin, 'a'))", "$1 a"),
        ("return (('ab'):gsub('.', spin))", "$2 ab"),
        (
            "local t = {'b', 'a'} table.sort(t, function(x, y) return spin(x) < spin(y) end) return t",
            "*2 $1 a $1 b",
        ),
        ("return setmetatable({}, {__index = function(_, key) return spin(key) end}).a", "$1 a"),
        ("return coroutine.wrap(spin)('a')", "$1 a"),
    ] {
        bench.check(&format!("{spin} {code}"), expected);
    }
}

#[test]
fn an_interpreter_can_be_dropped_with_a_suspended_script() {
    let (mut vm, scripts, text) =
        (Vm::new().unwrap(), Scripts::default(), b"while true do pcall(redis.call, 'ok') end");
    let source = Arc::new(Source::new(Digest::of(text), text).unwrap());
    let (script, none) = (vm.compile(source, &scripts, Retention::Pinned).unwrap(), OwnedArgs::default());
    let (invocation, mut out) =
        (Invocation { script, keys: none.as_args(), args: none.as_args() }, Vec::new());
    let outcome = vm.run(invocation, &mut Words::default(), &mut ReplyWriter::new(&mut out, Protocol::Resp2));
    assert_eq!((outcome, out.len()), (Outcome::Suspended, 0));
}

#[test]
fn small_values_with_huge_serialisations_are_refused() {
    let bench = Bench::with_limit(4 << 20);
    let values = "local s, many, tree = ('\\0'):rep(800000), {}, {} for i = 1, 5000 do many[i] = s end \
        for i = 1, 15 do tree = {tree, tree, tree, tree, tree, tree} end";
    for (expression, error) in [
        ("tree", "too long"),
        ("many", "too long"),
        ("redis.call('count', unpack(many))", "too long"),
        ("cjson.encode(tree)", "lua-memory-limit"),
        ("cjson.encode(s)", "lua-memory-limit"),
        ("cmsgpack.pack(tree)", "lua-memory-limit"),
        ("cmsgpack.pack(many)", "lua-memory-limit"),
        ("struct.pack(('s'):rep(5000), unpack(many))", "lua-memory-limit"),
        ("table.concat(many)", "lua-memory-limit"),
        ("s:rep(2000000000)", "lua-memory-limit"),
    ] {
        let reply = bench.run(&format!("{values} return {expression}"), &[], 0);
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{expression}: {reply:.200}");
        bench.check(&format!("{values} return #many"), ":5000");
    }
}

#[test]
fn a_shared_table_is_written_like_its_copies() {
    let bench = Bench::new();
    for encode in ["", "cjson.encode", "cmsgpack.pack"] {
        let [shared, copied] = ["t", "new()"].map(|t| {
            let new = "local function new() return {1, {map = {k = ('x'):rep(300)}}} end local t = new()";
            bench.run(&format!("{new} return {encode}({{{{{t}, 2}}, {{{t}, {t}}}, {t}, {t}}})"), &[], 0)
        });
        assert!(shared.len() > 1500, "{shared}");
        assert_eq!(shared, copied);
    }
}

#[test]
fn functions_of_evicted_scripts_leave_the_heap() {
    let bench = Bench::new();
    for n in 0..1500 {
        bench.check(&format!("return #'{n:010000}'"), ":10000");
        bench.vm.borrow_mut().report(&bench.scripts);
    }
    // The cache keeps 500 of them, and garbage may double that.
    assert!(
        (5_000_000..12_000_000).contains(&bench.scripts.interpreter()),
        "{}",
        bench.scripts.interpreter()
    );
}
