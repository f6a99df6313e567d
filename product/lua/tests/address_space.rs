//! The engine under limits of the system. This is a program of its own, since the limits stay.

// The sanitizer reserves terabytes.
#![cfg(not(feature = "sanitize"))]

use flotilla_lua::{Engine, Limits, Run};
use flotilla_resp::Value;
use rustix::process::{Resource, Rlimit, setrlimit};

#[test]
fn engines_need_few_addresses_and_little_memory() {
    lower(Resource::Data, 200 << 20);
    let expected = work_of_scripts(&mut Engine::new(Limits::default()).expect("an engine"));
    lower(Resource::As, 512 << 20);
    // Each engine must return its pages after a run, or the next one lacks them.
    let mut engines = [(); 3].map(|()| Engine::new(Limits::default()).expect("an engine"));
    for engine in &mut engines {
        assert_eq!(work_of_scripts(engine), expected);
    }
}

fn lower(resource: Resource, bytes: u64) {
    let limit = Rlimit { current: Some(bytes), maximum: Some(bytes) };
    setrlimit(resource, limit).expect("a limit can be lowered");
}

fn work_of_scripts(engine: &mut Engine) -> [u64; 3] {
    [1, 2, 2].map(|level| {
        let run = Run { script: b"return #('x'):rep(2e7)", level, ..Run::default() };
        assert_eq!(engine.run(&run, &mut |_| Value::Null), Value::Integer(20_000_000));
        engine.spent()
    })
}
