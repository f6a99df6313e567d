//! `cargo xtask replay TRACE`: a run of the simulator, line by line or as a drawing.
#![expect(clippy::print_stdout, reason = "a person steps through a trace")]

use std::fs;
use std::io::{BufRead as _, Write as _, stdin, stdout};

use anyhow::Context as _;
use flotilla_sim::Replay;

/// The options after the verb.
#[derive(Debug, PartialEq, clap::Args)]
pub(crate) struct Options {
    /// A trace that `sim-one` wrote
    trace: String,
    /// Draw the trace into this file instead of stepping through it
    #[arg(long, value_name = "FILE")]
    html: Option<String>,
    /// Start at this simulated time
    #[arg(long, value_name = "SECONDS", default_value_t = 0.0)]
    from: f64,
    /// Draw up to this simulated time
    #[arg(long, value_name = "SECONDS", default_value_t = f64::MAX, hide_default_value = true)]
    until: f64,
    /// Draw heartbeats too
    #[arg(long)]
    all: bool,
}

/// Steps through a trace by commands from the standard input, or draws the trace.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let text = fs::read_to_string(&options.trace)
        .with_context(|| format!("can't read {}", options.trace))?;
    let mut replay = Replay::parse(&text).map_err(anyhow::Error::msg)?;
    if let Some(page) = &options.html {
        fs::write(page, replay.chart(options.from, options.until, options.all))
            .with_context(|| format!("can't write {page}"))?;
        println!("{page}");
        return Ok(());
    }
    println!("{}", replay.command("h").unwrap_or_default());
    if options.from > 0.0 {
        println!("{}", replay.command(&format!("t {}", options.from)).unwrap_or_default());
    }
    loop {
        print!("> ");
        stdout().flush()?;
        let mut line = String::new();
        if stdin().lock().read_line(&mut line)? == 0 {
            return Ok(());
        }
        match replay.command(&line) {
            Some(answer) => println!("{answer}"),
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_its_arguments() {
        let parse = crate::parsed::<Options>;
        let options = parse("t.trace --html p.html --from 2 --until 3.5").expect("well formed");
        assert_eq!((options.from, options.until, options.all), (2.0, 3.5, false));
        assert_eq!(options.html.as_deref(), Some("p.html"));
        for wrong in ["", "--html x", "a b", "a --from x"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
