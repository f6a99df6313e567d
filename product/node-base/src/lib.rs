//! What all layers of a node share, and what a driver passes to a node.
//!
//! | modules | contents |
//! |---|---|
//! | [`event`], [`boot`], [`options`], [`timeouts`] | a node's inputs, outputs and parameters |
//! | [`facts`], [`gate`] | what a node knows about itself and the cluster; every layer reads it |
//! | [`limits`], [`budget`], [`log_writes`] | limits, the memory budget, pending writes of the log |
//! | [`health`] | meters, and pure functions from the nodes' reports to the cluster's health |
//! | [`crash_notes`], [`skips`] | the entries in which processes have died, and the requests that operators have skipped |
//! | [`log_line`], [`probe`] | lines for the operator, and steps for the simulator |
//! | [`buffer_pool`], [`id_map`], [`small_map`], [`prefixes`] | containers |

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]

pub mod boot;
pub mod budget;
pub mod buffer_pool;
pub mod crash_notes;
pub mod event;
pub mod facts;
pub mod gate;
pub mod health;
pub mod id_map;
pub mod limits;
pub mod log_line;
pub mod log_writes;
pub mod options;
pub mod prefixes;
pub mod probe;
pub mod skips;
pub mod small_map;
pub mod timeouts;

/// Counts of durations in microseconds, in the buckets of the Prometheus metrics.
pub type Durations = flotilla_histogram::Histogram<flotilla_histogram::Decimal>;
