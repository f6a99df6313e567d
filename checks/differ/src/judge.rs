//! Decides whether two answers are equal, differ as listed, or differ otherwise.

use std::mem::discriminant;

use flotilla_resp::Value;

use crate::listed::{Exchange, Rule, rules};
use crate::reply::{show, text, with_names};
use crate::{Case, CaseReply};

/// The number of an error's words that tell its kind.
const KIND_WORDS: usize = 4;

/// The result of comparing the two replies to a command.
#[derive(Debug)]
pub enum Verdict {
    /// The replies are identical.
    Identical,
    /// The replies are equal but for the parts that these rules name.
    Adjusted(Vec<&'static Rule>),
    /// This rule allows any difference, so the replies were not compared.
    Excused(&'static Rule),
    /// No rule explains the difference.
    Unlisted(Difference),
}

/// A difference that no rule explains.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The command's name, and where in the replies the difference begins.
    pub kind: String,
    /// Our reply, without its listed differences.
    pub ours: String,
    /// The reference's reply, likewise.
    pub theirs: String,
}

/// Judges the answers to the commands of a case, in order. Stops after a command that may have left
/// the servers with different data.
pub fn judge(case: &Case, ours: &[CaseReply], theirs: &[CaseReply]) -> Vec<Verdict> {
    assert_eq!(ours.len(), case.commands.len());
    assert_eq!(theirs.len(), case.commands.len());
    let mut verdicts = Vec::new();
    for (position, command) in case.commands.iter().enumerate() {
        if ours[position].reply == theirs[position].reply {
            verdicts.push(Verdict::Identical);
            continue;
        }
        let our_answer = with_names(&ours[position], command, case.protocol);
        let their_answer = with_names(&theirs[position], command, case.protocol);
        let verdict = verdict(&Exchange {
            command,
            earlier: &case.commands[..position],
            ours: our_answer.reply,
            theirs: their_answer.reply,
            our_ranking: &our_answer.ranking,
            their_ranking: &their_answer.ranking,
            verbatim_rankings: [&our_answer.verbatim_ranking, &their_answer.verbatim_ranking],
        });
        let both_refuse = [ours, theirs].iter().all(|it| it[position].reply.as_error().is_some());
        let may_have_diverged = match &verdict {
            Verdict::Identical => false,
            Verdict::Adjusted(rules) => rules.iter().any(|rule| rule.ends_case),
            Verdict::Excused(rule) => rule.ends_case || (command.is_write() && !both_refuse),
            // A JSON command may show an earlier write's difference, as would all that follow.
            Verdict::Unlisted(_) => command.is_write() || command.name().starts_with("JSON."),
        };
        verdicts.push(verdict);
        if may_have_diverged {
            break;
        }
    }
    verdicts
}

fn verdict(exchange: &Exchange<'_>) -> Verdict {
    if exchange.ours == exchange.theirs {
        return Verdict::Identical;
    }
    let (adjusted, mut used) = adjust(exchange, rules(exchange.command));
    if adjusted.ours == adjusted.theirs {
        // A rule counts only if the replies differ without it.
        for position in (0..used.len()).rev() {
            let mut others = used.clone();
            others.remove(position);
            let (without, _) = adjust(exchange, others.iter().copied());
            if without.ours == without.theirs {
                used = others;
            }
        }
        return Verdict::Adjusted(used);
    }
    for rule in rules(exchange.command) {
        if rule.excuses.is_some_and(|applies| applies(exchange)) {
            return Verdict::Excused(rule);
        }
    }
    Verdict::Unlisted(Difference {
        kind: format!("{}: {}", exchange.command.name(), place(&adjusted.ours, &adjusted.theirs)),
        ours: show(&adjusted.ours),
        theirs: show(&adjusted.theirs),
    })
}

/// Applies rules until the replies are equal. Also returns the rules that changed a reply.
fn adjust<'a>(
    exchange: &Exchange<'a>,
    rules: impl Iterator<Item = &'static Rule>,
) -> (Exchange<'a>, Vec<&'static Rule>) {
    let mut exchange = exchange.clone();
    let mut used = Vec::new();
    for rule in rules {
        let Some(change) = rule.adjusts else { continue };
        if exchange.ours == exchange.theirs {
            break;
        }
        let before = exchange.clone();
        change(&mut exchange);
        if exchange.ours != before.ours || exchange.theirs != before.theirs {
            used.push(rule);
        }
    }
    (exchange, used)
}

/// Describes where two different values begin to differ, without details that vary by case.
fn place(ours: &Value, theirs: &Value) -> String {
    match (ours, theirs) {
        (Value::Error(error), _) => format!("we refuse: {}", first_words(error)),
        (_, Value::Error(error)) => format!("they refuse: {}", first_words(error)),
        (Value::Array(ours), Value::Array(theirs)) | (Value::Set(ours), Value::Set(theirs)) => {
            match ours.iter().zip(theirs).find(|(ours, theirs)| ours != theirs) {
                Some((our, their)) if ours.len() == theirs.len() => place(our, their),
                _ => length(ours.len(), theirs.len()),
            }
        }
        (Value::Map(ours), Value::Map(theirs)) => {
            match ours.iter().zip(theirs).find(|(ours, theirs)| ours != theirs) {
                Some((our, their)) if our.0 == their.0 => {
                    format!("{} > {}", text(&our.0), place(&our.1, &their.1))
                }
                Some(_) if ours.len() == theirs.len() => "other names".to_owned(),
                _ => length(ours.len(), theirs.len()),
            }
        }
        (Value::Integer(ours), Value::Integer(theirs)) if ours < theirs => "ours is less".into(),
        (Value::Integer(_), Value::Integer(_)) => "ours is greater".to_owned(),
        _ if discriminant(ours) == discriminant(theirs) => "value".into(),
        _ => "type".to_owned(),
    }
}

fn length(ours: usize, theirs: usize) -> String {
    if ours < theirs { "ours is shorter" } else { "ours is longer" }.to_owned()
}

/// The first plain words of an error. Other words are mostly quotes from the command.
fn first_words(error: &str) -> String {
    let is_plain = |word: &&str| word.bytes().all(|byte| byte.is_ascii_alphabetic());
    error.split(' ').filter(is_plain).take(KIND_WORDS).collect::<Vec<_>>().join(" ")
}
