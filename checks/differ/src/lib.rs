//! Compares the replies of two servers to generated commands of Redis's modules.
//!
//! A seed gives a [`Case`]: the commands of one area. Both servers run the case from an
//! empty database, and each pair of replies gets a [`Verdict`]. The first server is *ours*. The
//! second, *theirs*, is the reference: usually Redis with its modules.
//!
//! Two replies may differ only by a [`Rule`] of the table of listed differences, which
//! `docs/COMPAT.md` shows. The [`Report`] counts each use of a rule. The differ groups all other
//! differences by kind, and shrinks examples of each kind.
//!
//! A [`Recording`] keeps the reference's answers to a case, and later stands in for that server.
//!
//! The crate shares no parser with the product, so it can't share a wrong assumption either.

mod case;
mod command;
mod generate;
mod judge;
mod listed;
mod recording;
mod reply;
mod report;
mod server;
mod shrink;

pub use case::{Case, CaseReply, Protocol};
pub use command::Command;
pub use generate::Area;
pub use judge::{Difference, Verdict, judge};
pub use listed::{Rule, compat_section};
pub use recording::Recording;
pub use report::Report;
pub use server::{Pair, Server};
pub use shrink::shrink;
