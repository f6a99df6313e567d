//! The reference's answers to some cases, so that tests need no reference.
//!
//! A file is a gzip stream of RESP3 values. Each case is an array: its origin, its commands as
//! text, and then the reply and the two rankings of each command. The file holds the commands
//! themselves, so a change of the generators does not outdate it.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use flotilla_resp::{Value, encode, parse_value};

use crate::reply::text;
use crate::{Case, CaseReply, Report, Server, judge};

/// A case with the reference's answers.
#[derive(Debug)]
pub struct Recording {
    /// The area and the seed of the case.
    pub origin: String,
    /// The commands.
    pub case: Case,
    /// An answer for each command.
    pub answers: Vec<CaseReply>,
}

impl Recording {
    /// Reads all recordings of a file.
    pub fn read_all(path: &Path) -> anyhow::Result<Vec<Self>> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| GzDecoder::new(file).read_to_end(&mut bytes))
            .with_context(|| format!("cannot read {}", path.display()))?;
        let mut recordings = Vec::new();
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            let (value, length) = parse_value(rest)?.context("the last recording is cut short")?;
            recordings.push(Self::from_value(&value)?);
            rest = &rest[length..];
        }
        Ok(recordings)
    }

    /// Replaces a file by these recordings.
    pub fn write_all(recordings: &[Self], path: &Path) -> anyhow::Result<()> {
        let mut bytes = Vec::new();
        for recording in recordings {
            recording.encode(&mut bytes);
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&bytes)?;
        std::fs::write(path, encoder.finish()?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Runs the case on a server, and adds the verdicts to a report.
    pub fn replay(&self, ours: &mut Server, report: &mut Report) -> anyhow::Result<()> {
        let answers = ours.run(&self.case).with_context(|| format!("in case {}", self.origin))?;
        report.add(&self.origin, &self.case, judge(&self.case, &answers, &self.answers));
        Ok(())
    }

    fn from_value(value: &Value) -> anyhow::Result<Self> {
        let Value::Array(items) = value else { bail!("a recording is no array") };
        let [origin, case, answers @ ..] = items.as_slice() else {
            bail!("a recording lacks its commands")
        };
        let case: Case = text(case).parse()?;
        ensure!(answers.len() == 3 * case.commands.len(), "a recording lacks answers");
        let answers = answers.chunks(3).map(|replies| CaseReply::of(replies.to_vec())).collect();
        Ok(Self { origin: text(origin).to_owned(), case, answers })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::array_header(out, 2 + 3 * self.answers.len());
        encode::bulk(out, &self.origin);
        encode::bulk(out, self.case.to_string());
        for CaseReply { reply, ranking, verbatim_ranking } in &self.answers {
            encode::value(out, reply);
            encode::value(out, ranking);
            encode::value(out, verbatim_ranking);
        }
    }
}
