//! Sends each command to a large scene in every manner, restarts the node, and deletes the scene.

use flotilla_kv::command::{Flag, Spec, resolve};

use super::findings::{
    Breach, Findings, Rule, SLACK_BYTES, check_count, check_return, mebibytes, millis,
};
use super::meter::{Cost, Meter};
use super::requests::{Manner, line, shown};
use super::rig::{Outcome, Rig};
use super::scenes::{KEY, Scene, is_listed};
use crate::clock::SECOND;
use crate::sweeps::commands::cleanup;
use crate::sweeps::exchange::Exception;
use crate::sweeps::forms::{Form, Words, declared_keys, encoded, rows};

/// No scene comes near this memory limit.
const LIMIT_BYTES: u64 = 4 << 30;
/// The most copies of a request in one pipeline, transaction or script.
const COPIES_MAX: u64 = 100;
/// A request may briefly hold this many copies of its scene and of its replies.
const TRANSIENT_COPIES_MAX: i64 = 8;
/// A request whose time is multiplied by this at ten times the size grows with the scene.
const GROWTH_MAX: u64 = 4;
/// The growth of a shorter pipeline is noise, and so is that of a shorter request.
const GROWN_PIPELINE_NANOS: u64 = 1_000_000;
const GROWN_REQUEST_NANOS: u64 = 30_000;
/// Time in proportion to the replies is no growth. A pop of many members has a shortcut only if it
/// takes much of its collection, so the usual scene may be quicker by this much for each byte.
const REPLIED_BYTE_NANOS: u64 = 16;
/// Replies of this length take no time that matters.
const SHORT_REPLIES_BYTES: usize = 4 << 10;

/// These commands need a server's files, or change the node for all later commands.
const LEFT_OUT: &str = "save bgsave acl|save acl|load config|rewrite config|set \
    flotilla|change flotilla|upgrade";
/// After these commands the scene is built anew.
const DESTRUCTIVE: &str = "flushall flushdb swapdb script|flush ft.create ft.alter ft.drop*";

/// The size of a sweep of scenes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scale {
    /// The elements of a large scene. The usual scene has a tenth of them.
    elements: usize,
    /// The requests that are drawn for each row.
    forms: usize,
    /// A slow request has only as many copies as take this time.
    case_nanos: u64,
}

impl Scale {
    pub(super) const DEFAULT: Self = Self { elements: 20_000, forms: 3, case_nanos: 8_000_000 };
    pub(super) const LARGEST: Self = Self { elements: 190_000, forms: 6, case_nanos: 250_000_000 };
}

/// A request, and the requests that prepare its keys and scripts.
struct Case {
    spec: &'static Spec,
    request: Words,
    setup: Vec<Words>,
}

/// A node with a scene at one size.
struct Stage {
    scene: &'static Scene,
    size: usize,
    rig: Rig,
    /// The node's data without the scene, and the scene's own.
    blank_bytes: i64,
    scene_bytes: i64,
    build_cost: Cost,
    is_spoiled: bool,
}

/// The time of a play, and the size of the replies that its commands have made.
#[derive(Clone, Copy)]
struct Effort {
    cpu_nanos: u64,
    reply_bytes: usize,
}

/// Returns the number of the scene's cases, or all findings.
pub(super) fn run(scene: &'static Scene, scale: Scale, meter: Meter) -> Result<usize, String> {
    let mut findings = Findings::default();
    let build = |size| Stage::build(scene, size, meter);
    let mut usual = build(scale.elements / 10)?;
    let mut large = build(scale.elements)?;
    findings.check("the build", || {
        large = build(scale.elements)?;
        let mut breaches = meter.steps(&large.build_cost);
        if scene.is_data {
            breaches.extend(check_count(large.scene_bytes, large.rig.counted_bytes()));
        }
        Ok(breaches)
    })?;
    for case in cases(scene, scale) {
        let alone = large.play(&case, Manner::Pipeline, 1)?;
        if let Some(error) = alone.error.as_ref().filter(|_| case.is_listed_in(scene)) {
            return Err(format!("{}: {error}", shown(&case.request)));
        }
        let mut plays = vec![(Manner::Pipeline, 1)];
        if alone.error.is_none() && !is_listed(DESTRUCTIVE, case.spec.name) {
            let copies = (scale.case_nanos / alone.cost.cpu_nanos.max(1)).clamp(2, COPIES_MAX);
            plays.extend(Manner::ALL.map(|manner| (manner, copies)));
        }
        let one_reply_bytes = alone.reply_bytes;
        let mut first = Some(alone);
        for (manner, copies) in plays {
            let name = format!("{} ({manner:?} of {copies})", shown(&case.request));
            findings.check(&name, || {
                let outcome = first.take().map_or_else(|| large.play(&case, manner, copies), Ok)?;
                let built_bytes = built_bytes(&outcome, manner, one_reply_bytes);
                let mut breaches = match manner {
                    Manner::Transaction => meter.transaction_steps(&outcome.cost, built_bytes),
                    Manner::Pipeline | Manner::Script => meter.steps(&outcome.cost),
                };
                breaches.extend(large.check_peak(&outcome.cost, built_bytes));
                let nanos = outcome.cost.cpu_nanos;
                let noise = GROWN_PIPELINE_NANOS.max(copies * GROWN_REQUEST_NANOS);
                if !scene.may_grow(case.spec.name, &case.request) && meter.exceeds(nanos, noise) {
                    let before = usual.play(&case, manner, copies)?;
                    let before = usual.effort(&case, manner, copies, &before)?;
                    breaches.extend(growth(before, large.effort(&case, manner, copies, &outcome)?));
                }
                Ok(breaches)
            })?;
        }
    }
    let load_nanos = large.build_cost.cpu_nanos;
    findings.check("the start", || Ok(meter.start(&large.rig.restart()?, load_nanos)))?;
    if scene.is_data {
        findings.check("the deletion", || build(scale.elements)?.check_deletion(meter))?;
    }
    findings.into_result()
}

/// The size of the replies that a play builds, although the client may get less.
fn built_bytes(outcome: &Outcome, manner: Manner, one_reply_bytes: usize) -> usize {
    match manner {
        Manner::Pipeline => outcome.reply_bytes,
        Manner::Transaction => outcome.reply_bytes + outcome.replaced_bytes,
        // A script drops the reply of each command before it builds the next.
        Manner::Script => one_reply_bytes,
    }
}

/// Compares one play at the usual size with the same at ten times that size.
fn growth(usual: Effort, large: Effort) -> Option<Breach> {
    // Pops with a count may empty the usual scene early.
    if large.reply_bytes > usual.reply_bytes * 3 / 2 + SHORT_REPLIES_BYTES {
        return None;
    }
    let (before, after) = (usual.cpu_nanos, large.cpu_nanos);
    let text = format!("{} become {}", millis(before), millis(after));
    let of_replies = large.reply_bytes as u64 * REPLIED_BYTE_NANOS;
    (after > GROWTH_MAX * before + of_replies).then_some((Rule::Growth, text))
}

/// The drawn requests of the rows that meet a scene, and the scene's own.
fn cases(scene: &Scene, scale: Scale) -> Vec<Case> {
    let copy = |key: Vec<u8>| vec!["COPY".into(), KEY.into(), key];
    let mut cases = Vec::new();
    for spec in rows().filter(|spec| scene.meets(spec) && is_swept(spec)) {
        let count = if is_listed(DESTRUCTIVE, spec.name) { 1 } else { scale.forms };
        for form in Form::draw(spec, count) {
            let mut setup = form.script_setup();
            for (_, key) in form.declared_keys() {
                setup.extend(if scene.has_value { vec![copy(key)] } else { form.key_setup(&key) });
            }
            cases.push(Case { spec, request: form.words, setup });
        }
    }
    for request in scene.requests.iter().map(|text| line(text)) {
        let Ok(spec) = resolve(encoded(&request).as_args()) else {
            unreachable!("a scene's request is valid")
        };
        let setup = declared_keys(&request).into_iter().map(|(_, key)| copy(key)).collect();
        cases.push(Case { spec, request, setup });
    }
    cases
}

fn is_swept(spec: &Spec) -> bool {
    let answers = match Exception::of(spec) {
        None | Some(Exception::Waits) => true,
        Some(Exception::RepliesOften) => !spec.has(Flag::Admin),
        Some(_) => false,
    };
    answers && !is_listed(LEFT_OUT, spec.name)
}

impl Case {
    /// Whether the request is one of the scene's own, which must succeed.
    fn is_listed_in(&self, scene: &Scene) -> bool {
        scene.requests.iter().any(|text| line(text) == self.request)
    }
}

impl Stage {
    fn build(scene: &'static Scene, size: usize, meter: Meter) -> Result<Self, String> {
        let mut rig = Rig::new(meter, LIMIT_BYTES)?;
        let blank_bytes = rig.data_bytes();
        let outcome = rig.ask_and_stay(&(scene.build)(size))?;
        if let Some(error) = outcome.error {
            return Err(format!("the build fails: {error}"));
        }
        rig.wait(SECOND)?;
        let scene_bytes = rig.data_bytes() - blank_bytes;
        let build_cost = outcome.cost;
        Ok(Self { scene, size, rig, blank_bytes, scene_bytes, build_cost, is_spoiled: false })
    }

    /// Sends copies of a request to fresh keys. The peak counts from the higher end of the play.
    fn play(&mut self, case: &Case, manner: Manner, copies: u64) -> Result<Outcome, String> {
        if self.is_spoiled {
            *self = Self::build(self.scene, self.size, self.rig.account.meter)?;
        }
        self.rig.ask(&case.setup)?;
        let bytes_before = self.rig.account.bytes;
        let pipeline = manner.wrap(vec![case.request.clone(); copies as usize]);
        let mut outcome = self.rig.ask(&pipeline)?;
        outcome.cost.peak_bytes -= bytes_before.max(self.rig.account.bytes);
        self.rig.ask(&cleanup(&declared_keys(&case.request).into_iter().collect()))?;
        self.is_spoiled = is_listed(DESTRUCTIVE, case.spec.name);
        Ok(outcome)
    }

    /// A script drops the replies of its commands, so a pipeline of them is played for their size.
    fn effort(
        &mut self,
        case: &Case,
        manner: Manner,
        copies: u64,
        outcome: &Outcome,
    ) -> Result<Effort, String> {
        let reply_bytes = match manner {
            Manner::Script => self.play(case, Manner::Pipeline, copies)?.reply_bytes,
            _ => outcome.reply_bytes,
        };
        Ok(Effort { cpu_nanos: outcome.cost.cpu_nanos, reply_bytes })
    }

    fn check_deletion(mut self, meter: Meter) -> Result<Vec<Breach>, String> {
        let request = if self.scene.has_value { "DEL big" } else { "FLUSHALL" };
        let mut breaches = meter.steps(&self.rig.ask(&[line(request)])?.cost);
        breaches.extend(meter.steps(&self.rig.wait(5 * SECOND)?));
        breaches.extend(check_return(self.scene_bytes, self.rig.data_bytes() - self.blank_bytes));
        Ok(breaches)
    }

    /// Checks the peak of a play that has built replies of this size.
    fn check_peak(&self, cost: &Cost, reply_bytes: usize) -> Option<Breach> {
        let peak = cost.peak_bytes;
        let explained = self.scene_bytes.max(SLACK_BYTES) + reply_bytes as i64;
        let text = format!("{} beside a scene of {}", mebibytes(peak), mebibytes(self.scene_bytes));
        (peak > TRANSIENT_COPIES_MAX * explained).then_some((Rule::Memory, text))
    }
}
