//! The time of paths and edits in short and long documents, and of reading and writing whole ones.
//!
//! Run with `cargo bench -p flotilla-json`. Each figure is the median of many runs, in µs.

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a benchmark times and prints")]

use std::hint::black_box;
use std::time::Instant;

use flotilla_json::{
    BYTES_MAX, Budget, Document, Edit, Edited, Error, Json, Node, PIECE_BYTES, Path, Pieces, Stored,
};

const SIZES: [usize; 3] = [1_000, 1_000_000, 10_000_000];
const EDITS: usize = 500;
const ONE: Json<'_> = Json::new(b"1");

/// The change of a path's match.
type Change = for<'a> fn(&mut Edit<'a>, Node<'a>) -> Result<(), Error>;

fn main() -> Result<(), Error> {
    let replace: Change = |edit, old| edit.replace(old, ONE);
    let append: Change = |edit, array| edit.insert(array, array.count(), Json::new(b"[1]"));
    let read: Change = |_, value| {
        black_box(value.text());
        Ok(())
    };
    println!("bytes | parse | cut | join | set last | append | set member | get member");
    for size in SIZES {
        let members = size / 40;
        let text = text_with(members);
        let flat = Document::parse(text.as_bytes())?;
        let pieces = Pieces::cut(flat.root(), PIECE_BYTES);
        let mut times = vec![
            median(3, |_| drop(black_box(Document::parse(text.as_bytes())))),
            median(3, |_| drop(black_box(Pieces::cut(flat.root(), PIECE_BYTES)))),
            median(3, |_| drop(black_box(Stored::Pieces(&pieces).root().text()))),
        ];
        let mut document =
            if size < PIECE_BYTES { Edited::Flat(flat) } else { Edited::Pieces(pieces) };
        for (path, change) in
            [("$.n", replace), ("$.a", append), ("$.o.m#", replace), ("$.o.m#", read)]
        {
            times.push(median(EDITS, |round| {
                let path = path.replace('#', &(round * 7_919 % members).to_string());
                apply(&mut document, &path, change).expect("the edit is valid");
            }));
        }
        let times: Vec<_> = times.iter().map(|micros| format!("{micros:.1}")).collect();
        println!("{} | {}", text.len(), times.join(" | "));
    }
    Ok(())
}

/// An array of small objects and an object with as many members, and then a number.
fn text_with(members: usize) -> String {
    let array: Vec<_> = (0..members).map(|it| format!(r#"{{"x":{it},"y":"ab"}}"#)).collect();
    let object: Vec<_> = (0..members).map(|it| format!(r#""m{it}":"abcdefg""#)).collect();
    format!(r#"{{"a":[{}],"o":{{{}}},"n":0}}"#, array.join(","), object.join(","))
}

fn apply(document: &mut Edited, path: &str, change: Change) -> Result<(), Error> {
    let stored = document.as_stored();
    let budget = &mut Budget::for_bytes(stored.text_len());
    let matches = Path::parse(path.as_bytes())?.nodes_within(stored.root(), budget)?;
    let mut edit = Edit::new(stored, BYTES_MAX);
    change(&mut edit, matches[0])?;
    if let Some(new) = edit.finish()? {
        *document = new;
    }
    Ok(())
}

fn median(runs: usize, mut run: impl FnMut(usize)) -> f64 {
    let time = |round| {
        let start = Instant::now();
        run(round);
        start.elapsed()
    };
    let mut times: Vec<_> = (0..runs).map(time).collect();
    times.sort_unstable();
    times[runs / 2].as_secs_f64() * 1e6
}
