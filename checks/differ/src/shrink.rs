//! Shrinks a case while its last command shows the same kind of difference.
//!
//! The shrinker knows no grammar. It removes commands, then arguments, then parts of arguments. A
//! removal that breaks the syntax changes the kind of difference, and is undone.

use std::ops::Range;

use crate::{Case, Command, Difference, Protocol, Verdict};

/// The lengths of the runs of arguments to remove, such as an option with its values.
const RUN_LENGTHS: [usize; 6] = [12, 6, 4, 3, 2, 1];

/// Runs a case on both servers.
type Compare<'a> = &'a mut dyn FnMut(&Case) -> anyhow::Result<Vec<Verdict>>;

/// Replaces `case` and its `difference` by the smallest that up to `runs_max` runs find.
pub fn shrink(
    case: &mut Case,
    difference: &mut Difference,
    runs_max: usize,
    compare: Compare<'_>,
) -> anyhow::Result<()> {
    let mut shrinker = Shrinker { case, difference, runs_left: runs_max, compare };
    let writes = shrinker.writes_and_last();
    shrinker.attempt(writes)?;
    loop {
        let before = shrinker.case.clone();
        shrinker.remove_commands()?;
        for position in (0..shrinker.case.commands.len()).rev() {
            shrinker.remove_arguments(position)?;
        }
        for position in (0..shrinker.case.commands.len()).rev() {
            shrinker.shorten_arguments(position)?;
        }
        shrinker.attempt(Case { protocol: Protocol::Resp2, ..shrinker.case.clone() })?;
        shrinker.attempt(Case { uses_transactions: false, ..shrinker.case.clone() })?;
        if *shrinker.case == before {
            return Ok(());
        }
    }
}

struct Shrinker<'a, 'b> {
    case: &'a mut Case,
    difference: &'a mut Difference,
    runs_left: usize,
    compare: Compare<'b>,
}

impl Shrinker<'_, '_> {
    /// Keeps `candidate` if it shows the difference, and returns whether it does.
    fn attempt(&mut self, candidate: Case) -> anyhow::Result<bool> {
        if self.runs_left == 0 || candidate == *self.case {
            return Ok(false);
        }
        self.runs_left -= 1;
        let verdicts = (self.compare)(&candidate)?;
        match verdicts.into_iter().nth(candidate.commands.len() - 1) {
            Some(Verdict::Unlisted(found)) if found.kind == self.difference.kind => {
                *self.case = candidate;
                *self.difference = found;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn attempt_command(&mut self, position: usize, command: Command) -> anyhow::Result<bool> {
        let mut candidate = self.case.clone();
        candidate.commands[position] = command;
        self.attempt(candidate)
    }

    /// Removes halves, quarters and so on of the commands before the last.
    fn remove_commands(&mut self) -> anyhow::Result<()> {
        let mut length = self.case.commands.len() / 2;
        while length > 0 {
            let mut end = self.case.commands.len() - 1;
            while end > 0 {
                let start = end.saturating_sub(length);
                let mut candidate = self.case.clone();
                candidate.commands.drain(start..end);
                self.attempt(candidate)?;
                end = start;
            }
            length /= 2;
        }
        Ok(())
    }

    /// Removes runs of arguments, from the end. The name and the first argument stay.
    fn remove_arguments(&mut self, position: usize) -> anyhow::Result<()> {
        let mut end = self.case.commands[position].args.len();
        while end > 2 {
            let mut removed = 1;
            for length in RUN_LENGTHS.into_iter().filter(|length| length + 2 <= end) {
                let mut command = self.case.commands[position].clone();
                command.args.drain(end - length..end);
                lower_count(&mut command, end - length..end);
                if self.attempt_command(position, command)? {
                    removed = length;
                    break;
                }
            }
            end -= removed;
        }
        Ok(())
    }

    /// Removes parts of queries, expressions, texts and JSON values.
    fn shorten_arguments(&mut self, position: usize) -> anyhow::Result<()> {
        for argument in 2..self.case.commands[position].args.len() {
            let mut tried = 0;
            while let Some(part) = parts(self.case.commands[position].text(argument)).get(tried) {
                let mut command = self.case.commands[position].clone();
                command.args[argument].drain(part.clone());
                if !self.attempt_command(position, command)? {
                    tried += 1;
                }
            }
        }
        Ok(())
    }

    fn writes_and_last(&self) -> Case {
        let mut case = self.case.clone();
        let last = case.commands.pop();
        case.commands.retain(Command::is_write);
        case.commands.extend(last);
        case
    }
}

/// Lowers the count of the list, such as that of `RETURN 2 a b`, that held the removed arguments.
fn lower_count(command: &mut Command, removed: Range<usize>) {
    const LISTS: &str = "RETURN LOAD GROUPBY SORTBY PARAMS INKEYS INFIELDS STOPWORDS PREFIX FIELDS";
    for position in (1..removed.start).rev() {
        let keyword = command.text(position - 1);
        if LISTS.split(' ').any(|list| list == keyword)
            && let Ok(count) = command.text(position).parse::<usize>()
            && count >= removed.end - position - 1
        {
            command.args[position] = (count - removed.len()).to_string().into_bytes();
            return;
        }
    }
}

/// The parts of a text that are worth removing, longest first: each item of a list, at any depth of
/// brackets, with the separator before or after it.
fn parts(text: &str) -> Vec<Range<usize>> {
    let mut parts = Vec::new();
    // For each open bracket, the start of the current item, and whether that item is the first.
    let mut open = vec![(0, true)];
    for (offset, byte) in text.bytes().chain(*b")").enumerate() {
        match byte {
            b'(' | b'[' | b'{' => open.push((offset + 1, true)),
            b' ' | b',' | b'|' => {
                if let Some((start, _)) = open.pop() {
                    parts.push(start..offset + 1);
                    open.push((offset + 1, false));
                }
            }
            b')' | b']' | b'}' => {
                if let Some((start, false)) = open.pop() {
                    parts.push(start - 1..offset);
                }
            }
            _ => {}
        }
    }
    parts.sort_by_key(|part| std::cmp::Reverse(part.len()));
    parts
}
