//! Executes the node's outputs, in the order in which the node has returned them.
//!
//! No output waits for a socket or a disk. Bytes are queued at the network, and work on files goes
//! to other threads, whose answers return as events of a later turn.

use flotilla_node::{Notice, Output};

use crate::config::ServerError;
use crate::helper::Job;
use crate::lane::Lane;
use crate::text_log::{Level, log_line, set_log_level};

impl Lane {
    /// Executes one output. An error ends the lane: the node must stop or restart, or a thread has
    /// died.
    #[inline]
    pub(super) fn execute(&mut self, output: Output) -> Result<(), ServerError> {
        match output {
            Output::Send { conn, bytes } => self.network.send(conn, bytes),
            Output::Close { conn } => self.network.close(conn),
            Output::Abort { conn } => self.network.abort(conn),
            Output::Relay { conn, address } => self.network.relay_at_close(conn, &address),
            Output::Pause { conn } => self.network.set_paused(conn, true),
            Output::Resume { conn } => self.network.set_paused(conn, false),
            Output::Dial { conn, address } => self.network.dial(conn, &address),
            Output::Repair { shard, entries } => self.frames.log().repair(shard, entries),
            Output::ReadEntries { shard, from, bytes } => {
                let read = self.frames.log().read_entries(shard, from, bytes);
                self.files.enqueue(Job::Chore(read))?;
            }
            Output::SnapshotBegin { shard, meta, upon } => {
                self.files.begin_snapshot(self.frames.log(), shard, *meta, upon)?;
            }
            Output::SnapshotAppend { shard, chunk } => {
                self.files.enqueue(Job::Append { shard, chunk })?;
            }
            Output::SnapshotFinish { shard } => self.files.enqueue(Job::Finish { shard })?,
            Output::SnapshotAbort { shard } => self.files.enqueue(Job::Abort { shard })?,
            Output::SnapshotRead { shard, index, number } => {
                if let Some(failure) =
                    self.files.read_snapshot(self.frames.log(), shard, index, number)?
                {
                    self.network.push_event(failure);
                }
            }
            Output::Notice(Notice::Restart(reason)) => {
                log_line(Level::Warning, format_args!("{reason}; restarting the node"));
                // A stopping node does not restart.
                if !self.shared.is_stopping() {
                    return Err(ServerError::Restart);
                }
            }
            Output::Notice(Notice::Stop { is_forced }) => {
                if is_forced {
                    self.shared.force_stop();
                }
                self.shared.stop(&*self.network.waker());
            }
            Output::Notice(Notice::WriteFile(task)) => {
                self.file_tasks.as_ref().expect("the node has files").enqueue(task)?;
            }
            Output::Notice(Notice::Save) => {
                self.dump_writer.begin(&mut self.node, &mut self.network)?;
            }
            Output::Notice(Notice::Fatal(reason)) => return Err(ServerError::Node(reason)),
            Output::Notice(notice) => {
                self.text_log.notice(&notice);
                // Every `CONFIG SET` has a line, which the former level still decides on.
                set_log_level(self.node.log_level());
            }
        }
        Ok(())
    }
}
