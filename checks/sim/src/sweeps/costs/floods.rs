//! Floods: short requests that ask for several times a node's memory, or leave a log that is slow
//! to replay.

use super::findings::{Findings, LIMIT_BYTES, check_peak};
use super::meter::Meter;
use super::requests::{Manner, line, numbered, series};
use super::rig::Rig;
use crate::sweeps::forms::Words;

/// A history takes this much CPU time, which is several times the bound on its replay.
const HISTORY_NANOS: u64 = 10_000_000_000;

/// A preparation, and the requests of the flood.
#[derive(Debug)]
pub(super) struct Flood {
    pub(super) name: &'static str,
    setup: fn() -> Vec<Words>,
    requests: fn() -> Vec<Words>,
}

/// Each of these floods asks for 200 MB or more.
pub(super) static OF_MEMORY: [Flood; 6] = [
    Flood { name: "padding", setup: Vec::new, requests: || numbered("SETRANGE k# 999999 x", 200) },
    Flood { name: "copies", setup: long_string, requests: || numbered("COPY big k#", 200) },
    Flood { name: "bitmaps", setup: long_string, requests: || numbered("BITOP NOT k# big", 200) },
    Flood { name: "replies", setup: long_string, requests: || numbered("GET big", 200) },
    Flood {
        name: "unions",
        setup: || numbered(&format!("ZADD big 1 #{}", "x".repeat(1_000)), 1_000),
        requests: || numbered("ZUNIONSTORE k# 1 big WEIGHTS 2", 200),
    },
    Flood {
        name: "words",
        setup: || vec![line("FT.CREATE i SCHEMA t TEXT")],
        requests: || {
            let text = |key| series(&format!("w{key}x#"), 1_200, "~");
            (0..1_000).map(|key| line(&format!("HSET k{key} t {}", text(key)))).collect()
        },
    },
];

/// These floods repeat, and add no data.
pub(super) static OF_WORK: [Flood; 3] = [
    Flood {
        name: "json",
        setup: || {
            let items = series(r#"{"id":#}"#, 100_000, ",");
            vec![line(&format!(r#"JSON.SET big $ {{"a":[{items}],"n":1}}"#))]
        },
        requests: || numbered("JSON.NUMINCRBY big $..n 1", 10),
    },
    Flood {
        name: "unions",
        setup: || numbered("ZADD big # #", 20_000),
        requests: || numbered("ZUNIONSTORE k 2 big big", 10),
    },
    Flood {
        name: "scripts",
        setup: Vec::new,
        requests: || numbered("EVAL for~i=1,200000~do~end~redis.call('INCR',KEYS[1]) 1 k", 10),
    },
];

impl Flood {
    /// Checks that the node's memory stays within its limit and the margin.
    pub(super) fn check_memory(&self, meter: Meter) -> Result<usize, String> {
        let mut findings = Findings::default();
        for (name, pipeline) in self.pipelines() {
            findings.check(&name, || {
                let mut rig = Rig::new(meter, LIMIT_BYTES as u64)?;
                rig.ask(&(self.setup)())?;
                let cost = rig.ask(&pipeline)?.cost;
                let mut breaches = meter.steps(&cost);
                breaches.extend(check_peak("the flood takes", &cost));
                Ok(breaches)
            })?;
        }
        findings.into_result()
    }

    /// The flood in each manner, and as a pipeline of many short transactions and scripts.
    fn pipelines(&self) -> Vec<(String, Vec<Words>)> {
        let mut pipelines = Vec::new();
        for manner in Manner::ALL {
            let name = format!("{manner:?}").to_lowercase();
            if manner != Manner::Pipeline {
                let each = (self.requests)().into_iter().flat_map(|it| manner.wrap(vec![it]));
                pipelines.push((format!("{name}s"), each.collect()));
            }
            pipelines.push((name, manner.wrap((self.requests)())));
        }
        pipelines
    }

    /// Checks that a start does not repeat a long history.
    pub(super) fn check_start(&self, meter: Meter) -> Result<usize, String> {
        let mut rig = Rig::new(meter, 1 << 30)?;
        let load_nanos = rig.ask(&(self.setup)())?.cost.cpu_nanos;
        let mut nanos = 0;
        while nanos < HISTORY_NANOS {
            let outcome = rig.ask(&(self.requests)())?;
            outcome.error.map_or(Ok(()), Err)?;
            nanos += outcome.cost.cpu_nanos;
        }
        let mut findings = Findings::default();
        findings.check("the start", || Ok(meter.start(&rig.restart()?, load_nanos)))?;
        findings.into_result()
    }
}

fn long_string() -> Vec<Words> {
    vec![line("SETRANGE big 999999 x")]
}
