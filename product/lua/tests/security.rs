//! The advisories that `patch/README.md` lists, and faults of the same kinds. Each test holds
//! at every feature level.

use flotilla_lua::{Engine, Limit, Limits, Run};
use flotilla_resp::Value;

const LIMITS: Limits =
    Limits { instructions: 1_000_000, memory_bytes: 4 << 20, level_1_memory_bytes: 4 << 20 };

/// Runs a script at both levels, and gives the replies with the limits that ended the runs.
fn run(limits: Limits, script: &str) -> [(Value, Option<Limit>); 2] {
    let mut engine = Engine::new(limits).expect("an engine");
    [1, 2].map(|level| {
        let run = Run { script: script.as_bytes(), level, ..Run::default() };
        let reply = engine.run(&run, &mut |command| Value::Integer(command.args.len() as i64));
        (reply, engine.stopped())
    })
}

#[track_caller]
fn check(script: &str, expected: &str) {
    for (reply, _) in run(LIMITS, script) {
        assert_eq!(reply, Value::Bulk(expected.into()), "{script}");
    }
}

#[track_caller]
fn check_error(script: &str, part: &str) {
    for (reply, _) in run(LIMITS, script) {
        assert!(reply.as_error().is_some_and(|text| text.contains(part)), "{script}: {reply:?}");
    }
}

/// CVE-2025-49844
#[test]
fn the_name_of_a_chunk_survives_a_collection_in_its_reader() {
    let script = "local kept, is_done = {}, false
        local _, message = load(function()
            if is_done then return nil end
            for i = 100000, 110000 do kept[i % 500] = 'x' .. i end
            is_done = true
            return '?'
        end)
        return message";
    check(script, "(load):1: unexpected symbol near '?'");
}

/// CVE-2025-46817
#[test]
fn unpack_counts_its_results_without_overflow() {
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31, -1", "-2, 2^31 - 1"] {
        check_error(&format!("return unpack({{}}, {range})"), "too many results to unpack");
    }
    check("return unpack({[2^31 - 1] = 'last'}, 2^31 - 1, 2^31 - 1)", "last");
    check("return unpack({[-2^31] = 'first'}, -2^31, -2^31 + 1)", "first");
}

/// CVE-2025-46818, CVE-2022-24735, CVE-2022-24736
#[test]
fn a_script_changes_nothing_that_others_use() {
    for name in ["getfenv", "setfenv", "newproxy", "debug", "package", "require", "dofile"] {
        check_error(&format!("return {name}"), "nonexistent global variable");
    }
    for change in [
        "getmetatable('').__index = type",
        "getmetatable('').__index.rep = type",
        "rawset(redis, 'call', type)",
        "setmetatable(_G, nil)",
        "redis = nil",
    ] {
        check_error(change, "Attempt to modify a readonly table");
    }
    check_error("setmetatable(1, {})", "table expected");
}

/// CVE-2025-46819. The overflow itself needs a gigabyte; this shows the bound before it.
#[test]
#[ignore = "needs 1.5 GiB of memory"]
fn a_long_bracket_has_a_bound() {
    let script = "local signs, is_first = string.rep('=', 1e6), true
        return select(2, load(function()
            if is_first then is_first = false return 'return [' end
            return signs
        end))";
    let limits =
        Limits { instructions: u64::MAX, memory_bytes: 2 << 30, level_1_memory_bytes: 2 << 30 };
    for (reply, _) in run(limits, script) {
        assert_eq!(reply, Value::Bulk(b"(load):1: long string delimiter too long".to_vec()));
    }
}

/// CVE-2025-67733
#[test]
fn no_error_or_status_has_a_second_line() {
    for script in [
        r"error('a\r\n+b')",
        r"error({err = 'a\r\n+b'})",
        r"error(redis.error_reply('a\r\n+b'))",
        r"return redis.error_reply('a\r\n+b')",
        r"return redis.status_reply('a\r\n+b')",
        r"return {big_number = 'a\r\n+b'}",
        r"loadstring('error({})', 'a\r\n+b')()",
    ] {
        for (reply, _) in run(LIMITS, script) {
            assert!(format!("{reply:?}").contains("a  +b"), "{script}: {reply:?}");
        }
    }
}

/// CVE-2024-31449
#[test]
fn tohex_takes_any_width() {
    check("return bit.tohex(65535, -2^31)", "0000FFFF");
}

/// CVE-2022-24834, CVE-2018-11218
#[test]
fn codecs_check_sizes() {
    let many = "local s, t = string.rep('x', 1e6), {} for i = 1, 5000 do t[i] = s end";
    for codec in ["cjson.encode", "cmsgpack.pack"] {
        check_error(&format!("{many} return {codec}(t)"), "memory");
    }
    for header in [r"\219", r"\221", r"\223"] {
        check_error(&format!(r"cmsgpack.unpack('{header}\255\255\255\255')"), "Missing bytes");
    }
    check_error(r"cmsgpack.unpack(string.rep('\1', 9000))", "stack overflow");
    check("return #cmsgpack.pack(unpack({}, 1, 7000)) .. ''", "7000");
}

/// CVE-2020-14147, CVE-2018-11219, CVE-2015-8080
#[test]
fn struct_checks_sizes_and_offsets() {
    check_error("struct.pack('>I2147483648', 1)", "integral size overflow");
    check_error("struct.pack('I33', 1)", "larger than limit");
    check_error("struct.unpack('b', 'x', 0)", "offset must be 1 or greater");
    check_error("struct.unpack('b', 'x', 2^63)", "data string too short");
    check_error(r"struct.unpack('bc0', '\255x')", "data string too short");
}

/// CVE-2021-32626
#[test]
fn deep_replies_stay_within_the_stack() {
    for (reply, _) in run(LIMITS, "local t = {} t[1] = {map = {[t] = 1}} return t") {
        assert!(format!("{reply:?}").contains("reached lua stack limit"));
    }
    let deep = (0..100).fold(Value::Integer(7), |inner, _| Value::Array(vec![inner]));
    let mut engine = Engine::new(LIMITS).expect("an engine");
    for level in [1, 2] {
        let run = Run { script: b"return redis.call('x')", level, ..Run::default() };
        assert_eq!(engine.run(&run, &mut |_| deep.clone()), deep);
    }
}

/// CVE-2015-4335
#[test]
fn precompiled_code_is_refused() {
    check("return type(loadstring(string.dump(function() end)))", "nil");
    let reader = "local code = string.dump(function() end)
        return type(load(function() local rest = code code = nil return rest end))";
    check(reader, "nil");
    check_error("\x1bLua", "Error compiling script");
}

/// CVE-2014-5461
#[test]
fn a_vararg_function_has_room_for_its_parameters() {
    let parameters: Vec<String> = (0..150).map(|number| format!("p{number}")).collect();
    let parameters = parameters.join(", ");
    let script = format!(
        "local function f({parameters}, ...) return type(p149), ... end
        local function below(n) if n == 0 then return (f()) end return (below(n - 1)) end
        for n = 0, 100 do assert(coroutine.wrap(below)(n) == 'nil') end return 'done'"
    );
    check(&script, "done");
}

#[test]
fn a_fourth_expression_of_a_loop_shifts_no_register() {
    check("for _ in next, {1}, nil, 'fourth' do local x = 'mine' return x end", "mine");
}

#[test]
fn no_pattern_overflows_the_stack() {
    for subject in ["''", "1"] {
        check_error(&format!("string.find({subject}, ('a*'):rep(5e5))"), "pattern too complex");
    }
    let nested = "local function f(s) return (s:gsub('.', f)) end
        return select(2, pcall(f, 'a')):match('C stack overflow')";
    check(nested, "C stack overflow");
}

/// Without a bound each of these runs for minutes or for ever, on every replica and at each replay.
#[test]
fn no_loop_in_a_library_escapes_the_limit() {
    let holes: Vec<String> = (0..30).map(|power| format!("[2^{power}] = 1")).collect();
    let holes = format!("local t = {{{}}} assert(#t == 2^29)", holes.join(", "));
    for script in [
        "string.find(11111111111111, ('1?'):rep(400) .. 'x')",
        "string.find('b' .. ('a'):rep(300), '^' .. ('a-'):rep(20) .. 'c', 2)",
        "for _ in ('^' .. ('a'):rep(300)):gmatch('^' .. ('a-'):rep(20) .. 'c') do end",
        "local s, with = ('a'):rep(1e4), ('%1'):rep(1e5) while true do s:gsub('(b*)', with) end",
        "local t = {} for i = 1, 2e4 do t[-i] = '' end \
         while true do table.concat(t, '', -2e4, -1) end",
        "local format = (' '):rep(1e6) while true do struct.size(format) end",
        "local s = ('x'):rep(1e6) while true do redis.call(s, s, s, s) end",
        &format!("{holes} while true do table.foreachi(t, coroutine.running) end"),
    ] {
        for (reply, limit) in run(Limits { instructions: 400_000, ..LIMITS }, script) {
            assert_eq!(limit, Some(Limit::Instructions), "{script}: {reply:?}");
        }
    }
}

#[test]
fn a_command_has_a_bound() {
    let script = "local s, t = ('x'):rep(1e6), {} for i = 1, 7000 do t[i] = s end
        return redis.call(unpack(t))";
    check_error(script, "longer than 1 GiB");
}

/// Lua ends the process if an allocation fails where no handler is set. One such place makes the
/// error for coroutines that are nested too deeply.
#[test]
fn an_error_in_a_full_memory_does_not_end_the_process() {
    let script = "local chain, full = {}, nil
        for i = 1, 210 do
            chain[i] = coroutine.create(function()
                coroutine.yield()
                coroutine.resume(chain[i + 1])
            end)
            coroutine.resume(chain[i])
        end
        local function fill() while true do full = {full} end end
        local function fill_rest() for byte = 128, 255 do string.char(byte) end end
        pcall(fill) pcall(fill_rest)
        coroutine.resume(chain[1])";
    for (reply, limit) in run(Limits { instructions: 50_000_000, ..LIMITS }, script) {
        assert!(reply == Value::Null || limit == Some(Limit::Memory), "{reply:?}");
    }
}
