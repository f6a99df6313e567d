//! The thread for the files that clients have a node read or write: those of `CONFIG REWRITE`,
//! `ACL SAVE` and `ACL LOAD`, and the TLS files of `CONFIG SET`.
//!
//! The node gets the outcomes in the order of its tasks.

use std::path::PathBuf;
use std::sync::Arc;

use flotilla_node::{FileOutcome, FileTask, Node};

use crate::config::{Config, ConfigFiles, ServerError};
use crate::reloading::Reloading;
use crate::tls::{Certificates, Tls};
use crate::worker::{Wake, Worker};

/// The result of a task on the thread.
#[derive(Debug)]
enum Finished {
    Outcome(Result<FileOutcome, String>),
    /// The node has yet to compare these files with those of its peers.
    TlsFiles(Reloading<Certificates>, Vec<(&'static str, PathBuf)>),
}

/// The lane's end of the thread.
#[derive(Debug)]
pub(crate) struct FileTasks {
    worker: Worker<Box<FileTask>, Finished>,
    tls: Option<Arc<Tls>>,
}

impl FileTasks {
    /// Starts the thread, if the node has any such files.
    pub(crate) fn start(
        config: &Config,
        tls: Option<Arc<Tls>>,
        lane: Arc<dyn Wake>,
    ) -> Result<Option<Self>, ServerError> {
        let startup = &config.options.startup;
        // A `redis.conf` may name TLS files without turning TLS on, but then has `files`.
        if config.files.is_none() && tls.is_none() {
            return Ok(None);
        }
        let files = config.files.clone();
        let directory = PathBuf::from(startup.setting("dir").unwrap_or_default());
        let own_tls = tls.clone();
        let run = move |task: Box<FileTask>| {
            Some(match *task {
                FileTask::Tls(paths) => {
                    let absolute = |path: String| {
                        let path = directory.join(path);
                        std::path::absolute(&path).unwrap_or(path)
                    };
                    let paths = paths.into_iter().map(|(name, path)| (name, absolute(path)));
                    read_tls_files(own_tls.as_deref(), paths.collect())
                }
                task => Finished::Outcome(run_in(files.as_deref(), &task)),
            })
        };
        Ok(Some(Self { worker: Worker::start("file tasks", lane, run)?, tls }))
    }

    pub(crate) fn enqueue(&self, task: Box<FileTask>) -> Result<(), ServerError> {
        self.worker.enqueue(task)
    }

    /// Passes the finished tasks to the node.
    pub(crate) fn collect(&self, node: &mut Node) -> Result<(), ServerError> {
        while let Some(finished) = self.worker.take()? {
            let outcome = match finished {
                Finished::Outcome(outcome) => outcome,
                Finished::TlsFiles(files, paths) => self.use_tls_files(node, files, &paths),
            };
            node.finish_file_task(outcome);
        }
        Ok(())
    }

    fn use_tls_files(
        &self,
        node: &mut Node,
        files: Reloading<Certificates>,
        paths: &[(&'static str, PathBuf)],
    ) -> Result<FileOutcome, String> {
        let tls = self.tls.as_ref().expect("only a node with TLS reads TLS files");
        let decision = node.offer_certificate(tls.rotation(Some(&files.in_force())));
        decision.map_err(|reason| refusal(paths, &reason))?;
        tls.certificates.replace(files);
        let shown = paths.iter().map(|(name, path)| (*name, path.display().to_string()));
        Ok(FileOutcome::Settings(shown.collect()))
    }
}

fn run_in(files: Option<&dyn ConfigFiles>, task: &FileTask) -> Result<FileOutcome, String> {
    files.ok_or("the node has no configuration file")?.run(task)
}

fn read_tls_files(tls: Option<&Tls>, paths: Vec<(&'static str, PathBuf)>) -> Finished {
    let is_off = || "TLS is off: restart the node with a TLS port".to_owned();
    match tls.ok_or_else(is_off).and_then(|tls| tls.read_other_files(&paths)) {
        Ok(files) => Finished::TlsFiles(files, paths),
        Err(reason) => Finished::Outcome(Err(refusal(&paths, &reason))),
    }
}

/// The error of a `CONFIG SET`, which begins as in Redis.
fn refusal(paths: &[(&'static str, PathBuf)], reason: &str) -> String {
    let name = paths.first().map_or("", |(name, _)| name);
    format!(
        "CONFIG SET failed (possibly related to argument '{name}') - Unable to update TLS \
         configuration: {reason}"
    )
}
