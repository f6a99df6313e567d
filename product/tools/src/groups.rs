//! `flotilla groups`: lists and changes the groups of keys that stay in one shard.
//!
//! A group consists of pins, and of single keys with their slots. The cluster also finds groups by
//! itself, except under a *forbidden* prefix. This file only turns the command line into a
//! `FLOTILLA CHANGE GROUP` request. The meta shard's leader validates the request, and moves the
//! keys (`product/node-sharding/src/edits.rs`). After a change, the command waits for the moves,
//! and prints the new list.

mod listing;

use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};
use flotilla_cli::login::NodeLogin;
use flotilla_shard::hashed_part;
use flotilla_shard::sharding::GroupReason;

use self::listing::Listing;
pub(crate) use self::listing::{reason_text, shown_name};
use crate::arguments::Contact;
use crate::members::Cluster;
use crate::sharding::{self, Request, request};

/// `flotilla groups`
#[derive(Debug, Args)]
// Elsewhere, `--key` stands for `--tls-key`.
#[command(mut_arg("tls_key", |flag| flag.alias(None)))]
pub struct Groups {
    /// Change to make; omit to list the groups
    #[arg(requires = "name")]
    action: Option<Action>,
    /// Name of the group; for forbid and allow, a prefix of keys
    name: Option<OsString>,
    /// Shard for the group: needed for move, optional for add
    shard: Option<u32>,
    /// With add: pin the keys that begin with this prefix, or whose {tag} does; may be repeated
    #[arg(long)]
    prefix: Vec<OsString>,
    /// With add: a single key, which brings its hash slot along; may be repeated
    #[arg(long)]
    key: Vec<OsString>,
    /// Return once the change is stored, without waiting for the keys to move
    #[arg(long, requires = "action")]
    no_wait: bool,
    #[command(flatten)]
    contact: Contact,
    #[command(flatten)]
    login: NodeLogin,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Create or extend a group: add NAME --prefix PREFIX --key KEY
    Add,
    /// Move a group to a shard, and keep it there: move NAME SHARD
    Move,
    /// End a group; no key is deleted: remove NAME
    Remove,
    /// Keep keys out of the groups that the cluster finds; '' means all keys: forbid PREFIX
    Forbid,
    /// Take a forbid back: allow PREFIX
    Allow,
}

/// Runs the subcommand.
pub fn run(groups: &Groups) -> anyhow::Result<ExitCode> {
    let change = groups.request()?;
    let mut cluster = Cluster::new(&groups.contact.at, groups.login.read()?)?;
    let mut report = sharding::report(&cluster.view, &cluster.login)?;
    let mut advice = "";
    if let Some(change) = change {
        // The cluster accepts the removal of anything absent, which would hide a typing error.
        if groups.action == Some(Action::Remove) {
            let old = report.sharding.groups.iter().find(|it| it.name.as_bytes() == groups.name());
            let old = old.context("no group has this name: `flotilla groups` lists them")?;
            if old.reason != GroupReason::Operator {
                advice = "the cluster may find this group again: see `flotilla groups forbid`\n";
            }
        }
        ensure!(
            groups.action != Some(Action::Allow)
                || report.sharding.forbidden.contains(groups.name()),
            "this prefix is not forbidden: `flotilla groups` lists the forbidden prefixes"
        );
        sharding::store(&mut cluster, vec![change])?;
        report = match (groups.no_wait, groups.json) {
            (true, _) => sharding::report(&cluster.view, &cluster.login)?,
            // Lines of progress would spoil the JSON.
            (_, true) => sharding::settle(&mut cluster, std::time::Duration::MAX, &mut |_| ())?,
            _ => sharding::watch_moves(&mut cluster)?,
        };
    }
    let listing = Listing::of(&report);
    let text = if groups.json {
        serde_json::to_string_pretty(&listing)? + "\n"
    } else {
        listing.text() + advice
    };
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

impl Groups {
    fn name(&self) -> &[u8] {
        self.name.as_ref().map_or(&[], |name| name.as_bytes())
    }

    /// The change that the command line asks for; `None` if the command only lists.
    fn request(&self) -> anyhow::Result<Option<Request>> {
        let has_members = !self.prefix.is_empty() || !self.key.is_empty();
        let shard = self.shard.map(|shard| shard.to_string().into_bytes());
        let (verb, rest) = match (self.action, shard) {
            (Some(Action::Add), shard) => {
                ensure!(has_members, "name the group's keys with --prefix or --key");
                ensure!(
                    self.prefix.iter().all(|it| hashed_part(it.as_bytes()) == it.as_bytes()),
                    "only the {{tag}} of a key counts: write the prefix of the tag, without braces"
                );
                let prefixes = self.prefix.iter().map(|it| [b"PREFIX", it.as_bytes()]);
                let keys = self.key.iter().map(|it| [b"KEY", it.as_bytes()]);
                let shard = shard.as_deref().map(|it| [b"SHARD", it]);
                ("ADD", prefixes.chain(keys).chain(shard).flatten().map(Vec::from).collect())
            }
            _ if has_members => bail!("only `flotilla groups add` takes --prefix and --key"),
            (None, _) => return Ok(None),
            (Some(Action::Move), shard) => {
                ("MOVE", vec![shard.context("the shard is missing: groups move NAME SHARD")?])
            }
            (_, Some(_)) => bail!("only `flotilla groups add` and `move` take a shard"),
            (Some(Action::Remove), None) => ("REMOVE", vec![]),
            (Some(Action::Forbid), None) => ("FORBID", vec![]),
            (Some(Action::Allow), None) => ("ALLOW", vec![]),
        };
        Ok(Some([request(&[b"GROUP", verb.as_bytes(), self.name()]), rest].concat()))
    }
}
