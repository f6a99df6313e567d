//! The simulator's own record of the bytes that a node has read from each other machine.
//!
//! A node can know nothing that these bytes have not brought. So the record bounds each lease, each
//! confirmation of a read and each estimate of a clock, whatever the bytes mean.

use crate::clock::Micros;

/// The simulated times that travel with bytes between two nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Postmark {
    /// When the bytes were sent.
    pub(crate) sent: Micros,
    /// When the receiver had sent the last bytes that the sender had read by then.
    pub(crate) heard: Micros,
}

/// A process's contact with one peer; all zero before the first bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contact {
    /// When the peer sent the last bytes that the process has read.
    pub(crate) sent: Micros,
    /// When the last complete round trip to the peer began.
    pub(crate) asked: Micros,
}

/// A process's contacts, by machine.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    peers: Vec<Contact>,
    /// The longest time from a peer's send to this process's read.
    delay_max: Micros,
}

impl Contacts {
    /// Records that the process reads bytes of a peer.
    pub(crate) fn record(&mut self, peer: usize, postmark: Postmark, now: Micros) {
        if self.peers.len() <= peer {
            self.peers.resize(peer + 1, Contact::default());
        }
        let contact = &mut self.peers[peer];
        contact.sent = contact.sent.max(postmark.sent);
        contact.asked = contact.asked.max(postmark.heard);
        self.delay_max = self.delay_max.max(now - postmark.sent);
    }

    pub(crate) fn with(&self, peer: usize) -> Contact {
        self.peers.get(peer).copied().unwrap_or_default()
    }

    /// When the last complete round trip to any peer began.
    pub(crate) fn last_asked(&self) -> Micros {
        self.peers.iter().map(|contact| contact.asked).max().unwrap_or(0)
    }

    pub(crate) fn delay_max(&self) -> Micros {
        self.delay_max
    }

    /// The latest moment that a majority of these voters has reached, by `moment_of` their
    /// contacts. The process's own machine `me` has reached every moment.
    pub(crate) fn of_majority(
        &self,
        me: usize,
        voters: &[usize],
        moment_of: impl Fn(Contact) -> Micros,
    ) -> Micros {
        let reached = |at: &usize| if *at == me { Micros::MAX } else { moment_of(self.with(*at)) };
        let has_majority = |moment: &Micros| {
            2 * voters.iter().filter(|at| reached(at) >= *moment).count() > voters.len()
        };
        voters.iter().map(reached).filter(has_majority).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_includes_the_own_machine_only_if_that_votes() {
        let mut contacts = Contacts::default();
        contacts.record(1, Postmark { sent: 50, heard: 40 }, 57);
        contacts.record(2, Postmark { sent: 30, heard: 20 }, 31);
        let asked = |voters: &[usize]| contacts.of_majority(0, voters, |contact| contact.asked);
        assert_eq!(asked(&[0]), Micros::MAX);
        assert_eq!(asked(&[0, 1, 2]), 40);
        assert_eq!(asked(&[1, 2, 3]), 20);
        assert_eq!(asked(&[0, 1, 3, 4]), 0);
        assert_eq!(contacts.delay_max(), 7);
    }
}
