//! Suspended scripts, their trials on one replica, and the verdicts (P34).

use flotilla_kv::execute::home_call::HomeCall;
use flotilla_kv::machine::TrialVerdict;
use flotilla_kv::scripts::{ScriptCall, ScriptSetting};
use flotilla_kv::{ArgsBuf, Restorer, TransactionId, WatchCheck};
use flotilla_lua::Interrupt;
use flotilla_shard::SLOTS;

use super::{SEED, Shard, UPPER, request, text};

/// The instructions of a script before its suspension, and those of its trial.
const UNTRIED: u64 = 50_000;
const TRIED: u64 = 10_000_000;

/// A script whose work depends on its seed and its time.
const CAPRICIOUS: &str = "local n = math.random(2e6) + redis.call('TIME')[1] % 7 * 1e6 \
    for i = 1, 1e5 + n do end return redis.call('INCRBY', 'k', n)";

fn long_call(text: &str) -> ArgsBuf {
    let mut setting = ScriptSetting::default();
    (setting.is_long, setting.may_suspend, setting.instructions_max) = (true, true, Some(UNTRIED));
    ScriptCall { keys: vec![b"k"], ..ScriptCall::new(text.as_bytes()) }.to_args_with(&setting)
}

impl Shard {
    /// Applies a group that gets suspended, and returns its place.
    fn suspend(&mut self, group: &[ArgsBuf]) -> u64 {
        assert_eq!(self.apply(1, group), []);
        self.machines[0].long_script().filter(|it| it.is_suspended).expect("a script waits").place
    }

    fn trial(&mut self, place: u64) -> TrialVerdict {
        self.machines[0].try_script(place, 3, TRIED, None, Interrupt::default())
    }

    fn decide(&mut self, place: u64, verdict: &TrialVerdict) -> String {
        self.commit(&verdict.to_entry(place, 3)).iter().map(text).collect()
    }
}

#[test]
fn a_verdict_repeats_the_trial_and_later_commands_follow() {
    let mut shard = Shard::whole();
    for _ in 0..7 {
        shard.now_ms += 1_000;
        let place = shard.suspend(&[long_call(CAPRICIOUS)]);
        assert_eq!(shard.apply(2, &[request("INCRBY k 0")]), []);
        let verdict = shard.trial(place);
        // One of Raft's own entries comes between.
        shard.commit(&[]);
        let sum = shard.decide(place, &verdict);
        assert_eq!(text(&shard.apply(1, &[])[0]), sum);
        assert_eq!(shard.decide(place, &verdict), "", "a second verdict finds no script");
    }
}

#[test]
fn a_trial_leaves_no_trace_and_a_resend_gets_its_error() {
    for command in ["'SET', 'k', 2", "'FLUSHALL'", "'SWAPDB', 0, 1", "'TIME'", "'EXPIRE', 'k', 0"] {
        let mut shard = Shard::whole();
        shard.ask("SET k 1");
        shard.ask("FLOTILLA WATCH 1 1 1 k");
        let script = format!("for i = 1, 1e5 do end redis.call({command}) while true do end");
        let group = [long_call("redis.call('INCR', 'k')"), long_call(&script)];
        let place = shard.suspend(&group);
        let verdict = shard.trial(place);
        let error = shard.decide(place, &verdict);
        assert!(error.contains("instructions; the script has changed nothing"), "{error}");
        shard.seq -= 2;
        assert_eq!(shard.apply(1, &group).iter().map(text).collect::<String>(), error);
        assert_eq!(shard.ask("GET k"), "$1 1 ");
    }
}

#[test]
fn the_scripts_of_a_transaction_share_one_budget() {
    let (mut shard, call) = (Shard::whole(), long_call("for i = 1, 3e4 do end return 1"));
    assert_eq!(shard.apply(1, std::slice::from_ref(&call)).len(), 1);
    let place = shard.suspend(&[call.clone(), call]);
    let too_small = TrialVerdict::Run { seed: 1, instructions: UNTRIED, table_bytes_max: None };
    assert_eq!(shard.decide(place, &too_small), "", "the group is suspended again");
    let verdict = shard.trial(place);
    assert_eq!(shard.decide(place, &verdict), ":1 :1 ");
}

#[test]
fn a_verdict_has_the_seed_of_the_next_entry_and_twice_the_work_of_its_trial() {
    let mut shard = Shard::whole();
    let place = shard.suspend(&[long_call("for i = 1, 1e6 do end")]);
    let TrialVerdict::Run { seed, instructions, .. } = shard.trial(place) else {
        panic!("the script ends")
    };
    assert_eq!(seed, shard.machines[0].applied_index() + 1);
    assert!((2_900_000..3_100_000).contains(&instructions), "{instructions}");
}

#[test]
fn a_script_that_would_loop_without_its_nodes_reply_passes_its_trial_and_asks() {
    let mut shard = Shard::whole();
    let script = "for i = 1, 1e5 do end while redis.pcall('INFO').err do end";
    let place = shard.suspend(&[long_call(script)]);
    let verdict = shard.trial(place);
    assert!(matches!(verdict, TrialVerdict::Run { .. }), "{verdict:?}");
    shard.decide(place, &verdict);
    assert_eq!(shard.machines[0].long_script(), None, "the node has got the question");
}

/// In this call over several shards, the first script asks its node, and then lacks a key.
#[test]
fn a_trial_that_lacks_input_grants_only_twice_its_real_work() {
    let first = format!("for i = 1, 1e5 do end redis.pcall('INFO') redis.call('GET', '{UPPER}')");
    let scripts = [long_call(&first), long_call("while true do end")];
    let call = HomeCall {
        id: TransactionId { node: 1, incarnation: 1, number: 1 },
        home: 1,
        waits: true,
        watch: WatchCheck::default(),
        is_watched: false,
        is_long: true,
        dumps: Vec::new(),
        commands: scripts.iter().map(ArgsBuf::as_args).collect(),
    };
    let mut shard = Shard::new(SLOTS / 2 - 1);
    let place = shard.suspend(&[call.to_args()]);
    let verdict = shard.trial(place);
    let TrialVerdict::Run { instructions, .. } = verdict else {
        panic!("no script has reached a limit")
    };
    assert!((1_100_000..2_000_000).contains(&instructions), "{instructions}");
    shard.decide(place, &verdict);
    assert_eq!(shard.machines[0].long_script(), None, "the call has its reply");
}

/// The snapshot has [`CAPRICIOUS`], suspended in entry 1.
#[test]
fn the_snapshot_and_the_verdicts_of_level_3_replay() {
    let head = b"\x04\x04\0\0\0\0\x01\0\0\0\0".as_slice();
    let run = b"\x01\x02\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0".as_slice();
    for (verdict, reply) in [(run, ":6143613 "), (b"\0-ERR killed\r\n", "-ERR killed ")] {
        let machines = [(); 2].map(|()| {
            let mut restorer = Restorer::new(SEED);
            let snapshot = include_bytes!("../fixtures/suspended-of-level-3.snap");
            restorer.chunk(snapshot).expect("the snapshot is valid");
            restorer.finish().expect("the snapshot is whole")
        });
        let mut shard = Shard { machines, ..Shard::whole() };
        assert_eq!(text(&shard.commit(&[head, verdict].concat())[0]), reply);
    }
}
