//! The engine under limits of the system. This is a program of its own, since the limits stay.

// The sanitizer reserves terabytes.
#![cfg(not(feature = "sanitize"))]

use flotilla_lua::{Engine, Limits, Run};
use flotilla_resp::Value;
use rustix::process::{Resource, Rlimit, setrlimit};

#[test]
fn an_engine_needs_5_gib_of_addresses_and_little_memory() {
    for (resource, bytes) in [(Resource::As, 5 << 30), (Resource::Data, 200 << 20)] {
        let limit = Rlimit { current: Some(bytes), maximum: Some(bytes) };
        setrlimit(resource, limit).expect("a limit can be lowered");
    }
    let mut engine = Engine::new(Limits::default()).expect("an engine");
    for level in [1, 2] {
        let run = Run { script: b"return #('x'):rep(2e7)", level, ..Run::default() };
        assert_eq!(engine.run(&run, &mut |_| Value::Null), Value::Integer(20_000_000));
    }
}
