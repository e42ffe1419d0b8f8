//! Where the interpreter differs from stock Lua.

use std::sync::Arc;

use super::Bench;
use crate::{Catalog, RELOAD_TIMEOUT};

impl Bench {
    #[track_caller]
    fn check_contains(&self, code: &str, expected: &str) {
        let reply = self.run(code, &[], 0);
        assert!(reply.contains(expected), "{code}: {reply:.300}");
    }

    fn load_library(&self, code: &str) {
        let code = Arc::from(format!("#!lua name=l\n{code}").as_bytes());
        let (update, problems) =
            Catalog::default().prepare([("l", Some(&code))].into_iter(), self.limit, RELOAD_TIMEOUT);
        assert_eq!(problems, []);
        self.scripts.functions.update(update);
    }

    fn call_function(&self, name: &str) -> String {
        let mut vm = self.vm.borrow_mut();
        vm.set_limit(self.limit);
        let function = vm.load_function(name.as_bytes(), &self.scripts).unwrap();
        self.call(&mut vm, function, &[], 0)
    }
}

#[test]
fn patterns_are_limited_by_depth_and_not_by_length() {
    let bench = Bench::new();
    for call in ["find(p)", "match(p)", "gmatch(p)()", "gfind(p)()", "gsub(p, '')"] {
        for item in ["a?b", "a*b", "a+b", "a-b"] {
            let code = |n| format!("local p = ('{item}'):rep({n}) return ('ab'):rep({n}):{call} and 1");
            bench.check(&code(5000), ":1");
            bench.check_contains(&code(300_000), "pattern too complex");
        }
    }
    bench.check("return ('?'):rep(90000):find(('?'):rep(50000), 1, true)", ":1");
}

#[test]
fn recursion_through_any_library_function_is_an_error() {
    let bench = Bench::new();
    for step in [
        "string.gsub(('ab'):rep(9999), ('a*b'):rep(9999), f)",
        "table.sort({1, 2}, f)",
        "table.foreach({1}, f)",
        "table.foreachi({1}, f)",
        "tostring(setmetatable({}, {__tostring = f}))",
        "coroutine.wrap(f)()",
        "assert(pcall(f))",
        "assert(load(f))",
    ] {
        bench.check_contains(
            &format!("local function f() {step} end return select(2, pcall(f))"),
            "stack overflow",
        );
    }
    for open in ["(", "{", "- ", "1 .. ", "function() return "] {
        bench.check_contains(
            &format!("assert(loadstring('return ' .. ('{open}'):rep(1e5)))"),
            "syntax levels",
        );
    }
    bench.check_contains("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e6))", "too many nested");
    bench.check_contains("cjson.encode_max_depth(1e9) local t = {} t[1] = t cjson.encode(t)", "nesting");
    bench.check_contains("cmsgpack.unpack(('\\145'):rep(1e6))", "stack overflow");
}

/// Defines `nested(n)`, the source text that takes the parser the most native stack for `n` levels.
const NESTED: &str = "local function nested(n) local code = '' for i = n, 1, -1 do \
    code = code .. ('a,'):rep(2 * i) .. 'a = function() ' end return code end";

#[test]
fn handlers_that_recurse_again_cannot_exhaust_the_native_stack() {
    let bench = Bench::new();
    // Each fails deep in native code, where the handler then runs.
    for failure in [
        "('a'):rep(11000):find(('a?'):rep(11000))",
        "('ab'):rep(2000):gsub(('a*b'):rep(2000) .. '%', '')",
        "('ab'):rep(5000):gmatch(('a-b'):rep(5000) .. '[')()",
    ] {
        for step in [
            "fail()",
            "string.gsub('a', 'a', fail)",
            "table.sort({1, 2}, fail)",
            "local _ = setmetatable({}, {__index = fail}).x",
            "error(coroutine.wrap(function() return select(2, xpcall(fail, f)) end)())",
            "loadstring(nested(60)) fail()",
            "load(fail)",
            "pcall(cjson.decode, ('['):rep(999)) pcall(cjson.encode, cycle) fail()",
            "cmsgpack.unpack(cmsgpack.pack(cycle)) redis.pcall('ping') collectgarbage() fail()",
            "local function g() string.gsub('a', 'a', g) end pcall(g) fail()",
            "local function g() coroutine.wrap(g)() end pcall(g) fail()",
        ] {
            // The count ends the steps that would branch at every level.
            let code = format!(
                "{NESTED} local cycle, calls = {{}}, 0 cycle[1] = cycle local function fail() {failure} end \
                 local function f() calls = calls + 1 if calls < 100 then {step} end end \
                 xpcall(fail, f) return calls > 2"
            );
            bench.check(&code, ":1");
        }
        let code = format!("local function f() {failure} end return select(2, xpcall(f, f))");
        bench.check_contains(&code, "error in error handling");
    }
    bench.check("return ('a'):rep(9999):find(('a?'):rep(9999))", ":1");
}

#[test]
fn the_deepest_source_compiles_on_a_thread_and_in_a_script() {
    let bench = Bench::new();
    let source = bench.run(&format!("{NESTED} return nested(96) .. ('end '):rep(96)"), &[], 0);
    let (_length, source) = source.split_once(' ').unwrap();
    bench.check(&format!("if false then {source} end return 1"), ":1");
    bench.check(&format!("return loadstring('{source}') and 1"), ":1");
}

#[test]
fn a_script_can_be_killed_within_a_library_function() {
    let bench = Bench::new();
    for code in [
        "string.find(('a'):rep(99), ('a*'):rep(99) .. 'b')",
        "string.find(('('):rep(1e7), '%b()')",
        "string.find(('a'):rep(2e7), ('a'):rep(1e7) .. 'b', 1, true)",
        "table.insert({}, -2^31, 1)",
        "local function f(n) if n > 0 then for i = 1, 9 do coroutine.wrap(f)(n - 1) end end end f(30)",
    ] {
        bench.check_contains(&format!("redis.call('kill') {code}"), "Script killed");
    }
}

#[test]
fn extreme_arguments_are_harmless() {
    let bench = Bench::new();
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2, 2^31 - 1", "-2^31, 0", "1, 8000"] {
        bench.check_contains(&format!("return unpack({{1}}, {range})"), "too many results");
    }
    bench.check_all(&[
        ("return unpack({1, [-2^31] = 7}, -2^31, -2^31)", ":7"),
        ("return #(''):rep(2^31 - 1) + #('x'):rep(-1)", ":0"),
        ("return ('abc'):rep(3)", "$9 abcabcabc"),
        ("return #bit.tohex(1, -2^31)", ":8"),
        ("local s = ('='):rep(1e5) return loadstring('return [' .. s .. '[x]' .. s .. ']')()", "$1 x"),
        // A second call of the reader could collect the chunk's name.
        ("local n = 0 load(function() n = n + 1 collectgarbage() end)() return n", ":1"),
        ("local d = string.dump(function() end) return not (loadstring(d) or load(function() return d end))", ":1"),
    ]);
}

#[test]
fn libraries_are_ordinary_tables_to_a_reader() {
    let bench = Bench::new();
    bench.check_contains("error(_G)", "-ERR unknown error");
    bench.check_all(&[
        ("return rawget(_G, 'line')", "$-1"),
        ("return getmetatable(math) == nil and getmetatable('').__index == string", ":1"),
        ("return table.foreach(os, function(name) return name end)", "$5 clock"),
        ("return select('#', pcall(function() end))", ":1"),
    ]);
    bench.check_contains("pairs(nil)", "user_script:1: bad argument #1 to 'pairs'");
    bench.load_library(
        "local api = redis api.register_function('keys', function() return KEYS end) \
         api.register_function('write', function() rawset(api, 1, 1) end)",
    );
    assert!(bench.call_function("keys").contains("nonexistent global variable 'KEYS'"));
    assert!(bench.call_function("write").contains("readonly table"));
}

#[test]
fn every_byte_of_a_string_is_hashed() {
    // Keys with one hash come out in one of a few orders, whichever byte tells them apart.
    let code = "local orders, count = {}, 0 for at = 0, 199 do local t, order = {}, '' \
        for i = 1, 32 do t[('x'):rep(at) .. string.char(i) .. ('x'):rep(199 - at)] = i end \
        for _, i in pairs(t) do order = order .. string.char(i) end \
        if not orders[order] then orders[order], count = true, count + 1 end end return count";
    Bench::new().check(code, ":200");
}

#[test]
fn a_script_near_the_limit_is_collected_as_it_allocates() {
    let bench = Bench::with_limit(4 << 20);
    let hold = "local held while collectgarbage('count') < 3000 do held = {held} end collectgarbage()";
    let idle = "local weak = setmetatable({{}}, {__mode = 'v'}) for i = 1, 1e6 do end return #weak";
    bench.check(&format!("{hold} {idle}"), ":1");
    bench.check(&format!("{hold} for i = 1, 3e5 do local t = {{i}} end return 1"), ":1");
    bench.check(&format!("{hold} for i = 1, 300 do local s = ('x'):rep(1e5 + i) end return 1"), ":1");
    bench.check("pcall(function() local t while true do t = {t} end end) return #('x'):rep(1e6)", ":1000000");
}

#[test]
fn short_strings_can_fill_the_heap_beside_garbage() {
    let code = "local t = {} for i = 1, 60000 do t[i] = tostring(1e7 + i) end \
                for i = 1, 100000 do local s = tostring(2e7 + i) end return #t";
    Bench::with_limit(5200 << 10).check(code, ":60000");
}

#[test]
fn a_table_that_cannot_grow_keeps_its_elements() {
    // The hash part is full. The array part that its integer keys move to fits, but a new hash part does not.
    let code = "local t = {} for i = 1, 2^15 - 2 do t[-i] = i end t[1], t[2] = 1, 2 \
        return {pcall(function() t.x = 1 end), t[1], t[2]}";
    Bench::with_limit(2400 << 10).check(code, "*3 $-1 :1 :2");
}

#[test]
fn a_document_that_does_not_fit_fails_and_leaves_the_heap_usable() {
    let bench = Bench::with_limit(4 << 20);
    for decode in [
        "cjson.decode('[' .. ('{},'):rep(2e5) .. '1]')",
        "cmsgpack.unpack('\\221\\0\\3\\0\\0' .. ('\\128'):rep(2e5))",
    ] {
        bench.check_contains(decode, "lua-memory-limit");
        bench.check("return #cjson.decode('[' .. ('{},'):rep(1e4) .. '1]')", ":10001");
    }
}

#[test]
fn a_large_library_is_loaded_once() {
    let bench = Bench::with_limit(4 << 20);
    bench.load_library(
        "local calls, held = 0 for i = 1, 32000 do held = {held} end \
         redis.register_function('f', function() calls = calls + #held return calls end)",
    );
    assert_eq!([(); 3].map(|()| bench.call_function("f")), [":1", ":2", ":3"]);
    assert!(bench.vm.borrow().memory() > 2 << 20);
}

#[test]
fn decoded_arrays_can_stay_arrays() {
    let code = "cjson.decode_array_with_array_mt(true) return cjson.encode(cjson.decode('[[],{},[1]]'))";
    Bench::new().check(code, "$11 [[],{},[1]]");
}

#[test]
fn scripts_cannot_reach_the_system() {
    let bench = Bench::new();
    for name in ["io", "debug", "package", "require", "dofile", "loadfile"] {
        bench.check_contains(&format!("return {name}"), "nonexistent global variable");
    }
    bench.check("return next(os) == 'clock' and next(os, 'clock') == nil and os.clock() >= 0", ":1");
}

#[test]
fn numbers_do_not_depend_on_the_processor() {
    let bench = Bench::new();
    for condition in [
        "string.format('%x %x %x', -1, 2^63, 2^64) == 'ffffffffffffffff 8000000000000000 0'",
        "string.format('%d', 2^63) == '-9223372036854775808'",
        "string.format('%c', 2^40) == ''",
        "string.sub('abc', 1, math.huge) == ''",
        "2^62 % 7 == 0",
    ] {
        bench.check(&format!("return {condition}"), ":1");
    }
}
