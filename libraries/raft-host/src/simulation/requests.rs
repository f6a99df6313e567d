//! The requests of simulated callers, and their results.

use tokio::sync::oneshot::{self, Receiver, error::TryRecvError};

use crate::host::{Change, Request};
use crate::{Cause, Error, Ticket};

/// The result of a request that is under way.
pub(super) type Pending<T> = Receiver<Result<T, Error>>;

/// Returns a request's result, once there is one. A node that dies leaves the outcome unknown.
pub(super) fn poll<T>(pending: &mut Pending<T>) -> Option<Result<T, Error>> {
    match pending.try_recv() {
        Ok(result) => Some(result),
        Err(TryRecvError::Empty) => None,
        Err(TryRecvError::Closed) => Some(Err(Error::Unknown(Cause::Stopped))),
    }
}

pub(super) fn proposal<M>(
    ticket: Option<Ticket>,
    command: Vec<u8>,
) -> (Request<M>, Pending<Vec<u8>>) {
    let (reply, pending) = oneshot::channel();
    (Request::Propose { ticket, command, reply }, pending)
}

pub(super) fn change<M>(change: Change) -> (Request<M>, Pending<()>) {
    let (reply, pending) = oneshot::channel();
    (Request::Change { change, reply }, pending)
}
