//! The laws of scripts on seeded inputs. `.ci/lua` runs more seeds, under the sanitizers.

mod laws;

use std::fs::File;
use std::io::{Write, stderr};
use std::os::unix::fs::FileExt;

use flotilla_resp::Value;

/// `SEEDS=from..to` chooses other seeds. A single seed is printed with its script.
#[test]
fn random_scripts_keep_the_laws() {
    let seeds = std::env::var("SEEDS").unwrap_or("0..1000".to_owned());
    let (from, to) = seeds.split_once("..").expect("SEEDS is from..to");
    let (from, to): (u64, u64) = (from.parse().expect("a seed"), to.parse().expect("a seed"));
    // A sanitizer ends the process without a word about the input.
    let last = File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/lua-seed")).expect("a file");
    let mut finished = 0;
    for seed in from..to {
        last.write_all_at(format!("{seed}\n").as_bytes(), 0).expect("the file can be written");
        let bytes = input(seed);
        if to - from == 1 {
            let laws::Case { script, args, level, .. } = laws::Case::new(&bytes);
            let script = String::from_utf8_lossy(&script);
            // Not by `eprintln`, whose text the test harness would keep until too late.
            writeln!(stderr(), "level {level}, ARGV {args:?}\n{script}").expect("stderr is open");
        }
        finished += u64::from(matches!(laws::scripts(&bytes), Value::Array(_)));
    }
    assert!(finished >= (to - from) / 1000 * 250, "only {finished} scripts ran to their end");
}

/// Up to 200 bytes from SplitMix64.
fn input(mut seed: u64) -> Vec<u8> {
    let mut next = || {
        seed = seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (seed ^ seed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        ((mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB) >> 32) as u8
    };
    let length = next() % 200;
    (0..length).map(|_| next()).collect()
}
