//! Scripts end, see nothing of each other, and give the same result in every engine.

use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_lua::{Engine, Limit, Limits, Run};
use flotilla_resp::Value;

const LIMITS: Limits =
    Limits { instructions: 2_000_000, memory_bytes: 8 << 20, level_1_memory_bytes: 8 << 20 };

fn engine() -> Engine {
    Engine::new(LIMITS).expect("an engine")
}

fn run(engine: &mut Engine, script: &str) -> Value {
    run_at(2, engine, script)
}

fn run_at(level: u8, engine: &mut Engine, script: &str) -> Value {
    let (script, keys, args): (_, [&[u8]; 1], [&[u8]; 2]) =
        (script.as_bytes(), [b"key"], [b"1", b"2"]);
    let run = Run { script, keys: &keys, args: &args, level, ..Run::default() };
    engine.run(&run, &mut |_| Value::Null)
}

#[track_caller]
fn check_stopped(instructions: u64, scripts: &[&str], part: &str) {
    let mut engine = Engine::new(Limits { instructions, ..LIMITS }).expect("an engine");
    for (script, level) in scripts.iter().flat_map(|script| [(script, 1), (script, 2)]) {
        let reply = run_at(level, &mut engine, script);
        let text = reply.as_error().unwrap_or_else(|| panic!("{script} gave {reply:?}"));
        assert!(text.contains(part), "{script} gave {text}");
        assert_eq!(run_at(level, &mut engine, "return #ARGV"), Value::Integer(2), "after {script}");
    }
}

#[test]
fn endless_work_is_stopped() {
    check_stopped(
        LIMITS.instructions,
        &[
            "while true do end",
            "local function f() return f() end return f()",
            "while true do pcall(function() while true do end end) end",
            "while true do xpcall(function() while true do end end, function() end) end",
            "pcall(function() while true do end end) return 1",
            "local function f() return pcall(f) end while true do f() end",
            "while true do coroutine.wrap(function() for i = 1, 900 do end end)() end",
            "local f = coroutine.wrap(function() while true do end end) pcall(f) return 1",
            "while true do redis.call('x') end",
            "return string.find(string.rep('a', 5000), string.rep('a-', 20) .. 'b')",
            "return string.rep('a', 30000):gsub('a*b', '')",
            "local s = string.rep('a', 1e6) while true do s:find('b', 1, true) end",
            "local s = string.rep('a', 1e6) while true do s:upper() end",
            "local t = {} for i = 1, 2e4 do t[i] = i end while true do table.remove(t, 1) \
             table.insert(t, 1, 1) end",
            "table.insert({1}, 2^31, 1)",
            "return load(function() return ' ' end)",
            "local t = {} for i = 1, 2e4 do t[i] = i end while true do table.sort(t) end",
            "local t = {} for i = 1, 2e4 do t[i] = i end while true do cjson.encode(t) end",
            "local t = {} for i = 1, 2e4 do t[i] = i end while true do cmsgpack.pack(t) end",
            "local s = '[' .. string.rep('1,', 1e5) .. '1]' while true do cjson.decode(s) end",
            "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) \
             while true do pcall(function() return t[1] end) end",
            "local t = {} for i = 1, 20 do t = {t, t, t} end return cjson.encode(t)",
            "local a = string.rep('x', 1e6) local b = a .. 'y' while true do local c = a < b end",
            "local a, b = string.rep('x', 1e6), 'y' while true do local c = a .. b end",
            "local a = string.rep('1', 900) while true do local b = a + 1 end",
            "local t = {} for i = 1, 5000 do t[i] = i end local function g() end \
             local function f(...) while true do g(...) end end f(unpack(t))",
            "local t = {} for i = 1, 2e4 do t['k' .. i] = 1 end for i = 1, 2e4 do t['k' .. i] = \
             nil end while true do next(t) end",
            "local t = {} for i = 1, 2e4 do t[i] = 1 end \
             while true do t.a, t.b, t.c = 1, 1, 1 t.a, t.b, t.c = nil end",
            "local x = string.rep('a', 100) while true do x:find('a*b') end",
            "while true do string.format('%.99f', 1e300) end",
        ],
        "instructions",
    );
}

#[test]
fn memory_is_limited() {
    check_stopped(
        100_000_000,
        &[
            "local s = 'x' while true do s = s .. s end",
            "local t = {} for i = 1, 1e9 do t[i] = i end",
            "local t = {} for i = 1, 1e9 do t[i] = tostring(i) end",
            "local t = {} for i = 1, 20 do t = {t, t, t} end return t",
            "return string.rep('x', 1e9)",
            "return string.rep('x', 1e300)",
            "local s = string.rep('x', 1e6) local t = {} for i = 1, 100 do t[i] = s end \
             return table.concat(t)",
            "local s = string.rep('x', 1e6) local t = {} for i = 1, 100 do t[i] = s end return t",
            "local s = string.rep('x', 1e6) local t = {} for i = 1, 100 do t[i] = s end \
             return cjson.encode(t)",
        ],
        "memory",
    );
    let kept = "local ok = pcall(string.rep, 'x', 1e9) return ok and 1 or 2";
    assert_eq!(run_at(1, &mut engine(), kept), Value::Integer(2), "a script of level 1 can go on");
}

#[test]
fn texts_in_a_reply_count_as_memory_from_level_5() {
    let mut engine = engine();
    for element in [
        "{ok = s}",
        "{err = s}",
        "{big_number = s}",
        "{verbatim_string = {string = s, format = s}}",
    ] {
        let script = format!(
            "local s = string.rep('x', 1e5) local t = {{}} for i = 1, 100 do t[i] = {element} end \
             return t"
        );
        assert!(matches!(run_at(4, &mut engine, &script), Value::Array(_)), "{element}");
        let reply = run_at(5, &mut engine, &script);
        assert!(reply.as_error().is_some_and(|text| text.contains("memory")), "{element}");
    }
}

#[test]
fn garbage_is_collected_within_the_limit() {
    let limits = Limits { instructions: 200_000_000, ..LIMITS };
    let mut engine = Engine::new(limits).expect("an engine");
    for script in [
        "for i = 1, 100 do local s = string.rep('x', 1e6) .. i end return 1",
        "for i = 1, 100 do local t = {} for j = 1, 1e4 do t[j] = {} end end return 1",
        "local s = '' for i = 1, 1e4 do s = s .. 'some text' end return 1",
        "local s = '[' .. string.rep('1,', 1e5) .. '1]' for i = 1, 20 do cjson.decode(s) end \
         return 1",
        "local kept = string.rep('x', 3e6) for i = 1, 1e5 do local t = {i} end return 1",
    ] {
        for level in [1, 2] {
            assert_eq!(run_at(level, &mut engine, script), Value::Integer(1), "{script}");
        }
    }
}

#[test]
fn deep_values_do_no_harm() {
    let mut engine = engine();
    for script in [
        "local t = {} for i = 1, 1e5 do t = {t} end return t",
        "local t = {} t[1] = t return t",
        "cjson.encode_max_depth(1e9) local t = {} for i = 1, 1e5 do t = {t} end \
         return cjson.encode(t)",
        "cjson.decode_max_depth(1e9) return cjson.decode(string.rep('[', 1e5))",
        "return cmsgpack.unpack(string.rep('\\145', 1e5) .. '\\1')",
        "return loadstring(string.rep('(', 1e4) .. '1' .. string.rep(')', 1e4))()",
        "return struct.unpack(string.rep('b', 1e5), string.rep('x', 1e5))",
        "return bit.tohex(1, -2^31)",
        "return string.find('', ('a*'):rep(1e6))",
        "return string.find(('ab'):rep(5000), ('a?'):rep(400))",
        "local function f() return xpcall(f, f) end return f()",
        "local function f() return pcall(f) end return f()",
        "local function f(g) return coroutine.wrap(g)(g) end return f(f)",
        "local function f(s) return (s:gsub('.', f)) end return f('abc')",
        "local t = {} for i = 1, 60 do t[i] = i end local f = function() return unpack(t) end \
         return {coroutine.resume(coroutine.create(f))}",
        "return unpack({1, 2, 3}, -2^31, 2^31 - 1)",
        "return unpack({1, 2, 3}, -2^31 + 5, 3)",
        "return unpack({}, 1, 2^31 - 1)",
        "return xpcall(nil, string.gsub)",
        "return {struct.unpack('b', 'abc', 0/0)}",
        "return cmsgpack.unpack_limit('\\1', 2^70, 0/0)",
        "return struct.pack('i0', 1) .. struct.pack('>i0', 1)",
        "local s = struct.pack('c2147483646', 'x') return s",
        "return {struct.unpack('!8 b i99999999999999999999', 'x', 1e300)}",
    ] {
        for level in [1, 2] {
            run_at(level, &mut engine, script);
            assert_eq!(run_at(level, &mut engine, "return 7"), Value::Integer(7), "after {script}");
        }
    }
}

#[test]
fn nothing_is_left_for_the_next_script() {
    let mut engine = engine();
    let leave = "local f, strings = pairs(string) strings.rep = nil KEYS[2] = 'x' \
                 getmetatable(_G).x = 1 cjson.encode_max_depth(3) redis.setresp(3) \
                 math.randomseed(5) return 1";
    run(&mut engine, leave);
    let look = "return {#KEYS, string.rep('ab', 2), cjson.encode_max_depth(), true}";
    let expected = vec![
        Value::Integer(1),
        Value::Bulk(b"abab".to_vec()),
        Value::Integer(1000),
        Value::Integer(1),
    ];
    assert_eq!(run(&mut engine, look), Value::Array(expected));
}

#[test]
fn results_depend_on_nothing_else() {
    let script = "local t = {} for i = 1, 50 do t[{}] = i t[tostring(i)] = i t[print_ or i] = i end
        local out = {} for k, v in pairs(t) do out[#out + 1] = type(k) .. v end
        out[#out + 1] = tostring(math.random()) .. tostring(t) .. tostring(redis.call)
        return out"
        .replace("print_ or i", "function() end");
    let mut first = engine();
    let expected = run(&mut first, &script);
    assert!(matches!(&expected, Value::Array(elements) if elements.len() > 100), "{expected:?}");
    let mut second = engine();
    for used in ["return 1", "local t = {} for i = 1, 1e5 do t[i] = {} end", "while true do end"] {
        run(&mut second, used);
        assert_eq!(run(&mut second, &script), expected, "after {used}");
    }
}

#[test]
fn work_is_counted_the_same_in_every_engine() {
    let ends = |engine: &mut Engine, loops: u32| {
        run(engine, &format!("for i = 1, {loops} do end return 1")) == Value::Integer(1)
    };
    let (mut first, mut second) = (engine(), engine());
    let (mut enough, mut too_many) = (0, 4_000_000);
    while too_many - enough > 1 {
        let middle = u32::midpoint(enough, too_many);
        let is_enough = ends(&mut first, middle);
        *(if is_enough { &mut enough } else { &mut too_many }) = middle;
    }
    assert!(ends(&mut second, enough) && !ends(&mut second, too_many));
}

/// The first time a script is compiled and forgotten, the second time it is kept.
#[test]
fn a_script_that_is_kept_runs_as_one_that_is_not() {
    let loops = |count: u32| format!("for i = 1, {count} do end return type({{}}) .. #KEYS");
    let (mut enough, mut too_many) = (0, 4_000_000);
    while too_many - enough > 1 {
        let middle = u32::midpoint(enough, too_many);
        let is_enough = run(&mut engine(), &loops(middle)).as_error().is_none();
        *(if is_enough { &mut enough } else { &mut too_many }) = middle;
    }
    let mut engine = engine();
    for _ in 0..4 {
        assert_eq!(run(&mut engine, &loops(enough)), Value::Bulk(b"table1".to_vec()));
        assert!(run(&mut engine, &loops(too_many)).as_error().is_some());
    }
}

#[test]
fn a_function_runs_as_if_its_library_were_just_loaded() {
    let mut engine = engine();
    let code =
        b"#!lua name=mine\nlocal n = 0 redis.register_function('count', function(keys, args) \
                 n = n + 1 return n .. keys[1] .. args[1] .. math.random(1000) end)";
    let library = engine.library(code, 1).expect("it is valid");
    assert_eq!((library.name.as_str(), library.functions[0].name.as_str()), ("mine", "count"));
    let (keys, args): ([&[u8]; 1], [&[u8]; 1]) = ([b"k"], [b"a"]);
    let run =
        Run { script: code, function: Some("count"), keys: &keys, args: &args, ..Run::default() };
    let call = |engine: &mut Engine, seed| engine.run(&Run { seed, ..run }, &mut |_| Value::Null);
    let first = call(&mut engine, 7);
    assert!(first.as_bytes().is_some_and(|text| text.starts_with(b"1ka")), "{first:?}");
    assert_eq!(call(&mut engine, 7), first);
    assert_ne!(call(&mut engine, 8), first, "its random numbers follow from the seed");
    let other = engine.run(&Run { function: Some("other"), ..run }, &mut |_| Value::Null);
    assert_eq!(other, Value::Error("ERR Function not found".to_owned()));
}

#[test]
fn a_panic_of_a_command_comes_through() {
    let mut engine = engine();
    let call = Run { script: b"return pcall(redis.call, 'x')", ..Run::default() };
    let result = catch_unwind(AssertUnwindSafe(|| engine.run(&call, &mut |_| panic!("command"))));
    assert!(result.is_err());
    assert_eq!(run(&mut engine, "return 7"), Value::Integer(7));
}

#[test]
fn an_engine_can_move_to_another_thread() {
    let mut engine = engine();
    let moved = std::thread::spawn(move || run(&mut engine, "return 7"));
    assert_eq!(moved.join().expect("the thread ends"), Value::Integer(7));
}

#[test]
fn a_script_is_checked_without_running() {
    let mut engine = engine();
    assert_eq!(engine.check(b"while true do end", 1), Ok(()));
    let error = engine.check(b"return }", 1).expect_err("not valid");
    let text =
        "ERR Error compiling script (new function): user_script:1: unexpected symbol near '}'";
    assert_eq!(error, text);
}

#[test]
fn a_run_has_a_limit_of_its_own() {
    let mut engine = engine();
    for level in [1, 2] {
        let run = Run { script: b"for i = 1, 3e6 do end return 1", level, ..Run::default() };
        let mut spent = Vec::new();
        for instructions in [10, 5_000, 4_000_000, 10, u64::MAX] {
            let run = Run { instructions: Some(instructions), ..run };
            let reply = engine.run(&run, &mut |_| Value::Null);
            if instructions < 3_000_000 {
                assert!(reply.as_error().is_some());
                assert_eq!(engine.stopped(), Some(Limit::Instructions));
            } else {
                assert_eq!((reply, engine.stopped()), (Value::Integer(1), None));
                spent.push(engine.spent());
            }
        }
        assert_eq!(spent[0], spent[1]);
    }
}

#[test]
fn no_script_goes_on_after_a_limit() {
    let mut engine = engine();
    let causes = [
        ("while true do end", Limit::Instructions),
        ("string.rep('x', 1e9)", Limit::Memory),
        ("local s = 'x' while true do s = s .. s end", Limit::Memory),
    ];
    for catch in ["pcall(f)", "xpcall(f, type)", "coroutine.resume(coroutine.create(f))", "load(f)"]
    {
        for (cause, limit) in causes {
            let script = format!("local function f() {cause} end {catch} redis.pcall('x')");
            let run = Run { script: script.as_bytes(), level: 2, ..Run::default() };
            let run = Run { instructions: Some(10_000_000), ..run };
            let reply = engine.run(&run, &mut |_| panic!("{script} went on"));
            assert!(reply.as_error().is_some_and(|text| text.contains("script stopped")));
            assert_eq!(engine.stopped(), Some(limit), "{script}");
        }
    }
}
