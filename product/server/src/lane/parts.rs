//! Builds a lane from its components. `start.rs` makes them in the order that a safe start needs.

use std::sync::Arc;
use std::time::Instant;

use flotilla_node::Node;

use crate::backup::LaneEnd;
use crate::clock::Clock;
use crate::credentials::Credentials;
use crate::defragmentation::Defragmentation;
use crate::dump::DumpWriter;
use crate::file_tasks::FileTasks;
use crate::frames::Frames;
use crate::helper::Helper;
use crate::job_pool::JobPool;
use crate::lane::Lane;
use crate::lane::files::Files;
use crate::lane::job_threads::JobThreads;
use crate::lane::publisher::Publisher;
use crate::lane::timer::Timer;
use crate::memory::Memory;
use crate::network::Network;
use crate::opening::Opening;
use crate::shared_state::SharedState;
use crate::space::Space;
use crate::text_log::TextLog;
use crate::tls_switch::TlsSwitch;
use crate::worker::Worker;

/// The components of a lane.
#[derive(Debug)]
pub(crate) struct Parts {
    /// The node's state machine.
    pub(crate) node: Node,
    /// The clock that the node was started with.
    pub(crate) clock: Clock,
    /// All sockets.
    pub(crate) network: Network,
    /// The log.
    pub(crate) frames: Frames,
    /// The thread for snapshots and for all reads.
    pub(crate) helper: Helper,
    /// The thread that creates segment files, for which the log may be waiting.
    pub(crate) file_maker: Helper,
    /// The thread that removes files, which frees their space slowly.
    pub(crate) remover: Helper,
    /// The threads for commands that are too heavy for the lane.
    pub(crate) executor: JobPool<flotilla_node::Job>,
    /// The thread that syncs a block while the log is idle.
    pub(crate) disk_probe: Worker<(), ()>,
    /// The thread for scripts that may run until a client kills them.
    pub(crate) script_executor: Worker<flotilla_node::Job, flotilla_node::Job>,
    /// Runs the jobs for which only one search waits.
    pub(crate) search_executor: JobPool<flotilla_node::Job>,
    /// The backup requests from the HTTP port.
    pub(crate) backups: LaneEnd,
    /// The state shared with other threads.
    pub(crate) shared: Arc<SharedState>,
    /// The tracker of free disk space.
    pub(crate) space: Space,
    /// The memory usage and limit of the process.
    pub(crate) memory: Option<Memory>,
    /// Whether the HTTP port is open.
    pub(crate) publishes: bool,
    /// Half an election timeout, microseconds.
    pub(crate) late_micros: u64,
    /// The thread for `CONFIG REWRITE`, `ACL SAVE` and their like.
    pub(crate) file_tasks: Option<FileTasks>,
    /// The TLS files, the secret and the password.
    pub(crate) credentials: Credentials,
    /// The thread for `SAVE`.
    pub(crate) dump_writer: DumpWriter,
    /// The work that waits for the node's start.
    pub(crate) opening: Option<Opening>,
    /// The switch to TLS, until all nodes have TLS.
    pub(crate) tls_switch: Option<TlsSwitch>,
}

impl Lane {
    /// Creates a lane that is ready to run.
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts {
            node,
            clock,
            network,
            frames,
            helper,
            file_maker,
            remover,
            executor,
            disk_probe,
            script_executor,
            search_executor,
            backups,
            shared,
            space,
            memory,
            publishes,
            late_micros,
            file_tasks,
            credentials,
            dump_writer,
            opening,
            tls_switch,
        } = parts;
        Self {
            text_log: TextLog::new(node.is_founded()),
            node,
            clock,
            network,
            frames,
            files: Files::new(helper, file_maker, remover, space),
            jobs: JobThreads::new(executor, script_executor, search_executor),
            disk_probe,
            backups,
            publisher: Publisher::new(Arc::clone(&shared), clock, publishes),
            shared,
            outputs: Vec::new(),
            timer: Timer::new(late_micros),
            housekept_at: Instant::now(),
            was_full: false,
            memory,
            is_turn_open: false,
            release_at: Instant::now(),
            defragmentation: Defragmentation::default(),
            file_tasks,
            credentials,
            dump_writer,
            opening,
            tls_switch,
        }
    }
}
