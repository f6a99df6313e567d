//! Jobs in queues (P17): no job is delivered twice, and only an unanswered pop may lose one. A job
//! that is moved to another list is never lost, and one producer's jobs keep their order.

use std::collections::BTreeMap;

/// The outcome of a job's push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The push was sent, and its outcome is unknown.
    Perhaps,
    /// The push was acknowledged.
    Yes,
    /// The push was refused.
    No,
}

/// A job.
#[derive(Debug)]
struct Job {
    producer: usize,
    /// Whether a worker that gets it moves it: to another list, or to a group's pending entries.
    moves: bool,
    pushed: Pushed,
    taken: u32,
    left: u32,
}

/// All jobs, by their numbers.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    jobs: Vec<Job>,
    /// The number of jobs that unanswered pops may have taken.
    perhaps_taken: usize,
}

impl Jobs {
    /// Records a new job. Returns its number.
    pub(crate) fn add(&mut self, producer: usize, moves: bool) -> usize {
        self.jobs.push(Job { producer, moves, pushed: Pushed::Perhaps, taken: 0, left: 0 });
        self.jobs.len() - 1
    }

    /// Records the outcome of a push.
    pub(crate) fn pushed(&mut self, number: usize, pushed: Pushed) {
        self.jobs[number].pushed = pushed;
    }

    /// Records an unanswered pop that may have taken this many jobs.
    pub(crate) fn perhaps_taken(&mut self, count: usize) {
        self.perhaps_taken += count;
    }

    /// Records that a client got a job.
    pub(crate) fn taken(&mut self, text: &[u8]) -> Result<(), String> {
        let (number, job) = self.named(text)?;
        job.taken += 1;
        match job {
            Job { pushed: Pushed::No, .. } => {
                Err(format!("job {number} was delivered although its push was refused"))
            }
            Job { taken: 2.., .. } => Err(format!("job {number} was delivered to two clients")),
            _ => Ok(()),
        }
    }

    /// Records the jobs that are left at the end: in one list, or in the destination and then the
    /// source of moves.
    pub(crate) fn left<'a>(&mut self, texts: impl Iterator<Item = &'a [u8]>) -> Result<(), String> {
        let mut latest = BTreeMap::new();
        for text in texts {
            let (number, job) = self.named(text)?;
            job.left += 1;
            if job.pushed != Pushed::Yes {
                // An unanswered push may be applied later.
                continue;
            }
            let before = latest.insert(job.producer, number);
            if let Some(before) = before.filter(|before| *before >= number) {
                return Err(format!("job {number} is queued behind the later job {before}"));
            }
        }
        Ok(())
    }

    fn named(&mut self, text: &[u8]) -> Result<(usize, &mut Job), String> {
        let number = str::from_utf8(text).ok().and_then(|digits| digits.parse().ok());
        let job = number.and_then(|number: usize| Some((number, self.jobs.get_mut(number)?)));
        job.ok_or_else(|| format!("job {} was never pushed", text.escape_ascii()))
    }

    /// Checks all jobs at the end of a run. Returns the number of jobs checked.
    pub(crate) fn check(&self) -> Result<u64, String> {
        let mut lost = Vec::new();
        for (number, job) in self.jobs.iter().enumerate() {
            let Job { moves, pushed, taken, left, .. } = *job;
            let there = if moves { left } else { taken + left };
            let right = match pushed {
                Pushed::Yes => there == 1 || (there == 0 && !moves),
                Pushed::Perhaps => there <= 1,
                Pushed::No => there == 0,
            };
            if !right {
                return Err(format!("job {number} occurs {there} times: {job:?}"));
            }
            if pushed == Pushed::Yes && there == 0 {
                lost.push(number);
            }
        }
        if lost.len() > self.perhaps_taken {
            let Self { perhaps_taken, .. } = self;
            return Err(format!(
                "the jobs {lost:?} are lost, and pops without an answer took {perhaps_taken} at \
                 most"
            ));
        }
        Ok(self.jobs.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jobs whose pushes were acknowledged.
    fn jobs(count: usize, moves: bool) -> Jobs {
        let mut jobs = Jobs::default();
        for _ in 0..count {
            let number = jobs.add(0, moves);
            jobs.pushed(number, Pushed::Yes);
        }
        jobs
    }

    #[test]
    fn a_job_is_given_to_one_client() {
        let mut jobs = jobs(2, false);
        jobs.taken(b"0").expect("it is the first");
        assert!(jobs.taken(b"0").is_err());
        assert!(jobs.taken(b"2").is_err(), "nobody has pushed it");
        jobs.pushed(1, Pushed::No);
        assert!(jobs.taken(b"1").is_err(), "it was refused");
    }

    #[test]
    fn a_job_is_lost_by_a_pop_without_answer_alone() {
        let mut jobs = jobs(3, false);
        jobs.taken(b"0").expect("it is the first");
        jobs.left([&b"1"[..]].into_iter()).expect("it is there");
        assert!(jobs.check().is_err());
        jobs.perhaps_taken(1);
        assert_eq!(jobs.check(), Ok(3));
        jobs.left([&b"0"[..]].into_iter()).expect("it is a job");
        assert!(jobs.check().is_err(), "one that was taken is still there");
    }

    #[test]
    fn what_moves_is_never_lost_and_keeps_its_order() {
        let mut jobs = jobs(2, true);
        jobs.taken(b"0").expect("it is the first");
        jobs.perhaps_taken(5);
        jobs.left([&b"0"[..]].into_iter()).expect("it is there");
        assert!(jobs.check().is_err());
        jobs.left([&b"1"[..]].into_iter()).expect("it is there");
        assert_eq!(jobs.check(), Ok(2));
        assert!(jobs.left([&b"1"[..], b"0"].into_iter()).is_err());
    }
}
