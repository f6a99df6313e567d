//! Script features from feature level 2 on, beyond the replies in `replies/level-2.txt`.

use flotilla_lua::{Engine, Limits, REDIS_VERSION, Run};
use flotilla_resp::Value;

/// Runs a script whose commands reply with the number of their words. Gives the reply and the work.
fn run(script: &str) -> (Value, u64) {
    let mut engine = Engine::new(Limits::default()).expect("an engine");
    let function = script.starts_with("#!lua name").then_some("f");
    let run = Run { script: script.as_bytes(), function, level: 2, ..Run::default() };
    let reply = engine.run(&run, &mut |command| Value::Integer(command.args.len() as i64));
    (reply, engine.spent())
}

#[track_caller]
fn work(script: &str) -> u64 {
    let (reply, work) = run(script);
    assert_eq!(reply, Value::Null, "{script}");
    work
}

#[test]
fn strings_that_differ_in_one_number_cost_no_more_than_others() {
    let script =
        |value| format!("local x, t = ('x'):rep(300), {{}} for i = 1, 12000 do t[i] = {value} end");
    let (middle, both_ends) = (work(&script("x .. i .. x")), work(&script("i .. x .. x .. i")));
    assert!(middle < both_ends * 11 / 10, "{middle} against {both_ends}");
}

/// Twice the data takes about twice the work, as it takes twice the time in Redis.
#[test]
fn a_linear_loop_counts_as_linear() {
    for body in [
        "for i = 1, n do s:sub(i, i) end",
        "for i = 1, n do s:find('[,;]', i) end",
        "for i = 1, n do s:find(',', i, true) end",
        "for i = 1, n do s:match('^%a*', i) end",
        "for i = 1, n do table.remove(t) end",
        "for i = 1, n do table.concat(t, ',', i, i) end",
        "for i = 1, n do struct.unpack('b', s, i) end",
        "for i = 1, n do cmsgpack.unpack_one(s, i) end",
    ] {
        let [small, large] = [5_000, 10_000].map(|n| {
            work(&format!(
                "local n, t = {n}, {{}} local s = ('abc,'):rep(n) for i = 1, n do t[i] = 'x' end \
                 {body}"
            ))
        });
        assert!(large < small * 22 / 10, "{body}: {small}, then {large}");
    }
}

#[test]
fn a_short_coroutine_is_cheap_and_a_long_one_is_not() {
    let script = |loops| {
        format!("for i = 1, 1000 do coroutine.wrap(function() for j = 1, {loops} do end end)() end")
    };
    assert!(work(&script(1)) < 300_000);
    assert!(work(&script(900)) > 900_000);
}

#[test]
fn a_command_takes_as_many_arguments_as_unpack_gives() {
    let script = "local t = {} for i = 1, 7999 do t[i] = i end
        return redis.call('rpush', 'list', unpack(t))";
    assert_eq!(run(script).0, Value::Integer(8001));
}

#[test]
fn the_version_is_that_of_the_server() {
    let script = "local n = redis.REDIS_VERSION_NUM return {redis.REDIS_VERSION,
        bit.rshift(n, 16) .. '.' .. bit.band(bit.rshift(n, 8), 255) .. '.' .. bit.band(n, 255)}";
    assert_eq!(run(script).0, Value::Array(vec![Value::Bulk(REDIS_VERSION.into()); 2]));
}

#[test]
fn server_is_another_name_of_redis() {
    let body = "return server == redis and server.SERVER_NAME .. server.call('a', 'b')";
    let library = format!(
        "#!lua name='mine'\nlocal number = server.VALKEY_VERSION_NUM + 0
         server.register_function('f', function() {body} end)"
    );
    for script in [body, &library] {
        assert_eq!(run(script).0, Value::Bulk(b"flotilla2".to_vec()));
    }
}

#[test]
fn the_clock_advances_alike_in_every_engine() {
    let script = "local start = os.clock() for i = 1, 1e6 do end
        return {double = os.clock() - start}";
    let (reply, _) = run(script);
    assert!(matches!(reply, Value::Double(0.003..0.005)), "{reply:?}");
    assert_eq!(run(script).0, reply);
}

#[test]
#[cfg(target_os = "linux")]
fn a_script_may_hold_much_memory_and_gives_it_back() {
    let resident_bytes = || {
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux has the file");
        let line = status.lines().find(|line| line.starts_with("VmRSS")).expect("it has the line");
        let kibibytes = line.split_whitespace().nth(1).and_then(|it| it.parse::<u64>().ok());
        kibibytes.expect("it has a number") << 10
    };
    let mut engine = Engine::new(Limits::default()).expect("an engine");
    let script = b"local t = {} for i = 1, 16 do t[i] = ('x'):rep(1e7 + i) end return #t";
    let run = Run { script, level: 2, ..Run::default() };
    assert_eq!(engine.run(&run, &mut |_| Value::Null), Value::Integer(16));
    assert!(resident_bytes() < 100 << 20);
}

/// The additional work of `call` when its variable `x` is `large` instead of `small`.
///
/// Both runs create both values, and their scripts have the same words. So compiling, allocating
/// and hashing cost the same, and the difference is exact. Replicas must agree on these figures.
#[track_caller]
fn extra_work(header: &str, call: &str, small: &str, large: &str) -> u64 {
    let script =
        |order| format!("{header}local a, b = {small}, {large} local x, y = {order} {call}");
    work(&script("b, a")) - work(&script("a, b"))
}

/// A Lua expression for a string of so many spaces.
fn spaces(count: usize) -> String {
    format!("(' '):rep({count})")
}

#[test]
fn a_command_costs_4_steps_for_each_argument() {
    // Both functions have the same number of instructions.
    let one = "function(s) local t, u = s, s redis.call(s) end";
    let three = "function(s) redis.call(s, s, s) end";
    assert_eq!(extra_work("", "x('c')", one, three), 2 * 4);
}

#[test]
fn a_command_costs_a_step_for_32_bytes_of_arguments() {
    assert_eq!(extra_work("", "redis.call('c', x)", &spaces(31), &spaces(3231)), 3200 / 32);
}

#[test]
fn struct_counts_the_bytes_that_it_parses_copies_and_scans() {
    // A call that fails returns no string, whose allocation would add to the work.
    for (call, small, large, steps) in [
        ("struct.size(x)", 10, 110, 100),
        ("assert(not pcall(struct.pack, 'c0b', x))", 32, 3232, 3200 / 32),
        ("struct.unpack('b', x)", 256, 4096, 3840 / 256),
        // A longer input is not copied.
        ("struct.unpack('b', x)", 4097, 16_000, 0),
        ("assert(not pcall(struct.unpack, 's', x))", 8000, 16_000, 8000 / 8),
    ] {
        assert_eq!(extra_work("", call, &spaces(small), &spaces(large)), steps, "{call}");
    }
}

#[test]
fn encoding_an_object_counts_its_keys() {
    // The first value is a function, so the encoder fails before it allocates a result.
    let call = "assert(not pcall(cjson.encode, x))";
    let with_key = |bytes| format!("{{[{}] = pcall}}", spaces(bytes));
    assert_eq!(extra_work("", call, &with_key(8), &with_key(808)), 800 / 8);
    // The encoder visits each index before the key that makes the table an object.
    assert_eq!(extra_work("", call, "{pcall, k = 1}", "{pcall, 1, 1, 1, 1, 1, k = 1}"), 5);
}

#[test]
fn registering_a_function_counts_its_description_and_its_flags() {
    let header = "#!lua name=mine\n";
    let register = |field| {
        format!(
            "redis.register_function {{function_name = 'f', callback = function() end, {field}}}"
        )
    };
    assert_eq!(extra_work(header, &register("description = x"), &spaces(10), &spaces(110)), 100);
    let three = "{'no-writes', 'allow-stale', 'no-cluster'}";
    assert_eq!(extra_work(header, &register("flags = x"), "{'no-writes'}", three), 2 * 20);
}
