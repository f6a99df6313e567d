//! Clients that call random nodes, and the history that the checker judges.

use std::collections::BTreeMap;

use flotilla_linearizability::{Call, KeyReply, Operation, Outcome, Verdict, check};
use tokio::sync::oneshot;

use super::World;
use super::requests::{Pending, poll, proposal};
use super::table::Table;
use super::world::MILLISECOND;
use crate::host::{Freshness, Request, View};
use crate::{Cause, Error, Ticket};

pub(super) const KEYS: u8 = 8;
const CLIENTS: usize = 8;
/// A client tries a ticket at this many nodes.
const TRIES_MAX: u32 = 4;

pub(super) fn read<T: Send + 'static>(
    query: impl FnOnce(View<'_, Table>) -> T + Send + 'static,
) -> (Request<Table>, Pending<T>) {
    let (reply, pending) = oneshot::channel();
    let query = Box::new(move |view: Result<View<'_, Table>, Cause>| {
        let _ = reply.send(view.map(query).map_err(Error::NotApplied));
    });
    (Request::Read { freshness: Freshness::Linearizable, query }, pending)
}

#[derive(Default)]
pub(super) struct Clients {
    clients: [Client; CLIENTS],
    pub(super) history: BTreeMap<u8, Vec<Operation>>,
}

#[derive(Default)]
struct Client {
    ticket: Option<Ticket>,
    rests_until: u64,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    AwaitsTicket(Pending<Ticket>),
    Reads(Open, Pending<KeyReply>),
    Writes(Open, Pending<Vec<u8>>),
}

/// An operation that has no outcome yet.
struct Open {
    key: u8,
    call: Call,
    invoked: u64,
    tries: u32,
    /// Whether an earlier try may have taken effect.
    is_in_doubt: bool,
}

impl Clients {
    /// Collects results, and begins new operations if `are_active`. Returns whether all rest.
    pub(super) fn act(&mut self, world: &mut World, are_active: bool) -> bool {
        let node = world.choose_node();
        let are_active = are_active && world.nodes[node].host.is_some();
        let mut requests = Vec::new();
        for (number, client) in self.clients.iter_mut().enumerate() {
            if let Some((open, outcome)) = client.collect(&mut requests) {
                let returned = if outcome == Outcome::Unknown { u64::MAX } else { world.now };
                let Open { key, call, invoked, .. } = open;
                let operation =
                    Operation { call, invoked, returned, outcome, connection: number as u64 };
                self.history.entry(key).or_default().push(operation);
                // Clients wake at common instants, so that their commands share batches.
                let period = (1 + world.random.below(4)) * 25 * MILLISECOND;
                client.rests_until = (world.now + 1).next_multiple_of(period);
            }
            if are_active && matches!(client.state, State::Idle) && world.now >= client.rests_until
            {
                requests.push(client.begin(number, world));
            }
        }
        if !requests.is_empty() {
            world.request(node, requests);
        }
        self.clients.iter().all(|client| matches!(client.state, State::Idle))
    }

    /// Panics unless the history of each key is linearizable.
    pub(super) fn check(&mut self) {
        for (key, operations) in &mut self.history {
            operations.sort_by_key(|operation| operation.invoked);
            assert_eq!(check(operations), Verdict::Linearizable, "key {key}");
        }
    }
}

impl Client {
    fn begin(&mut self, number: usize, world: &mut World) -> Request<Table> {
        let uses_tickets = number.is_multiple_of(3);
        if uses_tickets && self.ticket.is_none() {
            let session = world.random.draw();
            let (request, pending) = read(move |view| view.ticket(session));
            self.state = State::AwaitsTicket(pending);
            return request;
        }
        let key = world.random.below(KEYS.into()) as u8;
        let call = if world.random.below(3) == 0 {
            Call::Get
        } else if key.is_multiple_of(2) {
            Call::Incr
        } else {
            Call::Append(format!("{number}@{};", world.now / MILLISECOND).into_bytes())
        };
        let open = Open { key, call, invoked: world.now, tries: 0, is_in_doubt: false };
        if open.call == Call::Get {
            let (request, pending) = read(move |view| KeyReply::Value(view.machine.value(key)));
            self.state = State::Reads(open, pending);
            return request;
        }
        self.write(open)
    }

    fn write(&mut self, mut open: Open) -> Request<Table> {
        open.tries += 1;
        let padding = if open.key < 2 { 3000 } else { 30 };
        let (request, pending) =
            proposal(self.ticket, Table::command(open.key, &open.call, padding));
        self.state = State::Writes(open, pending);
        request
    }

    /// Returns the operation that has ended, if one has. A retry goes into `requests`.
    fn collect(&mut self, requests: &mut Vec<Request<Table>>) -> Option<(Open, Outcome)> {
        let result = match &mut self.state {
            State::Idle => return None,
            State::AwaitsTicket(pending) => {
                self.ticket = poll(pending)?.ok();
                self.state = State::Idle;
                return None;
            }
            State::Reads(_, pending) => poll(pending)?,
            State::Writes(_, pending) => poll(pending)?.map(|reply| Table::answer(&reply)),
        };
        let (State::Reads(mut open, _) | State::Writes(mut open, _)) =
            std::mem::take(&mut self.state)
        else {
            unreachable!("only an operation has a result")
        };
        open.is_in_doubt |= matches!(result, Err(Error::Unknown(_)));
        if self.ticket.is_some() && open.call != Call::Get {
            if result.is_err() && open.tries < TRIES_MAX {
                requests.push(self.write(open));
                return None;
            }
            self.ticket = self.ticket.map(Ticket::next);
        }
        let outcome = match result {
            Ok(answer) => Outcome::Known(answer),
            Err(_) if open.is_in_doubt => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        };
        Some((open, outcome))
    }
}
