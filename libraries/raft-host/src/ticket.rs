//! The identity of a proposal that its caller may repeat.
//!
//! A ticket becomes the header of the proposal's log entry, and `host/sessions.rs` has the rule by
//! which replicas skip a repetition.

/// Names one proposal, so that the group applies it once however often it is proposed, and at
/// whichever replicas. See [`Replica::propose_once`](crate::Replica::propose_once).
///
/// The group remembers the replies of the 65,536 most recently used tickets, and the long ones
/// among those as far as they fit into 64 MiB. An older ticket gets
/// [`Cause::TicketExpired`](crate::Cause::TicketExpired).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// The id of the Raft group, since `since` means nothing in another group's log.
    pub(crate) group: u64,
    /// A random number that all tickets from one call of `Replica::ticket` share.
    pub(crate) session: u64,
    /// The number of the proposal within its session, from 0.
    pub(crate) number: u64,
    /// An index that was committed before the ticket existed.
    pub(crate) since: u64,
}

impl Ticket {
    /// Returns the ticket for the same client's next proposal, without asking the group. Once the
    /// group has applied that proposal, this ticket is expired.
    pub fn next(self) -> Self {
        Self { number: self.number.wrapping_add(1), ..self }
    }

    /// Encodes the ticket, for a client in another process.
    pub fn to_bytes(self) -> [u8; 32] {
        let fields = [self.group, self.session, self.number, self.since].map(u64::to_le_bytes);
        fields.as_flattened().try_into().expect("four fields have 32 bytes")
    }

    /// Decodes the result of [`Ticket::to_bytes`].
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let (fields, _) = bytes.as_chunks();
        let field = |position: usize| u64::from_le_bytes(fields[position]);
        Self { group: field(0), session: field(1), number: field(2), since: field(3) }
    }
}
