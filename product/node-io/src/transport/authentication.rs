//! Authenticates links by a shared secret: challenge and response (P20).
//!
//! | from | packet |
//! |---|---|
//! | the dialling node | Challenge: a nonce |
//! | the other node | Challenge: a nonce |
//! | the dialling node | Hello, followed by its proof |
//! | the other node | Hello, followed by its proof; or an empty Challenge, which refuses the link |
//!
//! A proof is the HMAC of the sender's role, both nonces and the hello, which names cluster, node
//! and disk. So no proof is valid on another link or in the other direction. A node checks the
//! proof before it acts on a hello. The secret does not encrypt or protect later packets; TLS does.
//!
//! A link without challenges has no proofs. A node with a secret accepts such a link only if its
//! file also has the line [`NO_PROOF`](flotilla_access::NO_PROOF).
//!
//! The handshake (`node-cluster/hello.rs`) calls these methods, and closes the link after any
//! error. The error's text is for this node's log.

use flotilla_access::PROOF_BYTES;
use flotilla_node_base::event::{ConnId, Now, Output};
use flotilla_node_base::facts::Facts;

use crate::Io;
use crate::transport::codec::{PREFACE, PacketKind};
use crate::transport::links::Link;

/// The length of a nonce, in hexadecimal digits.
const NONCE_BYTES: usize = 32;

/// The nonces of a link; each is empty until it is sent or received.
#[derive(Debug, Default)]
pub struct Nonces {
    own: Vec<u8>,
    other: Vec<u8>,
}

impl Io {
    /// Opens a link that this node has dialled. Returns whether the hello may follow at once.
    /// Otherwise this node has sent a challenge, and its hello waits for the other side's.
    pub fn open_link(&mut self, facts: &Facts, conn: ConnId, now: Now) -> bool {
        self.outputs.push(Output::Send { conn, bytes: PREFACE.to_vec() });
        let needs_challenge = facts.options.link_secrets.challenges();
        if needs_challenge {
            self.challenge(conn, now);
        }
        !needs_challenge
    }

    /// Handles the other side's challenge. Returns whether this node's hello is due, which holds
    /// for the dialling node. The other node answers with its own challenge here.
    pub fn on_challenge(
        &mut self,
        facts: &Facts,
        conn: ConnId,
        nonce: &[u8],
        now: Now,
    ) -> Result<bool, String> {
        if nonce.is_empty() {
            return Err("wrong secret: the other node refuses this node; give all nodes the same \
                        --secret-file"
                .to_owned());
        }
        if facts.options.link_secrets.is_empty() {
            return Err(self.refuse_link(
                conn,
                "the other node has a secret, but this node has none",
                now,
            ));
        }
        // A link that has closed needs no answer.
        let Some(link) = self.links.get_mut(conn) else { return Ok(false) };
        // Each side sends one challenge, before its hello, and the dialling node begins. A second
        // challenge would change the nonce that a proof covers.
        let is_unasked = link.hello.is_some() || (link.dialed && link.nonces.own.is_empty());
        if nonce.len() != NONCE_BYTES || !link.nonces.other.is_empty() || is_unasked {
            return Err("the other side sent a malformed challenge".to_owned());
        }
        link.nonces.other = nonce.to_vec();
        let was_dialed = link.dialed;
        if !was_dialed {
            self.challenge(conn, now);
        }
        Ok(was_dialed)
    }

    /// Appends this node's proof to its hello, if links need one.
    pub fn sign_hello(&self, facts: &Facts, conn: ConnId, hello: &mut Vec<u8>) {
        let link = self.links.get(conn).filter(|link| !link.nonces.other.is_empty());
        let Some(Link { nonces, dialed, .. }) = link else { return };
        // The role keeps an attacker from sending a node's own proof back to that node.
        let parts = [&[u8::from(*dialed)][..], &nonces.own, &nonces.other, hello];
        hello.extend(facts.options.link_secrets.prove(&parts).into_iter().flatten());
    }

    /// Checks the proof in the body of a packet, and returns the hello without the proof. A link
    /// that needs no proof has none.
    pub fn verify_hello<'a>(
        &mut self,
        facts: &Facts,
        conn: ConnId,
        body: &'a [u8],
        now: Now,
    ) -> Result<&'a [u8], String> {
        let secrets = &facts.options.link_secrets;
        // Once this node has sent a challenge, the other side can't skip the proof.
        let needs_proof = |link: &&Link| secrets.are_required() || !link.nonces.own.is_empty();
        let link = self.links.get(conn).filter(needs_proof);
        let Some(Link { nonces, dialed, .. }) = link else { return Ok(body) };
        if nonces.other.is_empty() {
            return Err(self.refuse_link(conn, "the other node has no secret", now));
        }
        // The parts are those of `sign_hello`, as the other side sees them: the opposite role, and
        // its nonce first.
        let proven = body.split_last_chunk::<PROOF_BYTES>().filter(|(hello, proof)| {
            secrets.accepts(&[&[u8::from(!*dialed)], &nonces.other, &nonces.own, hello], proof)
        });
        proven.map(|(hello, _)| hello).ok_or_else(|| self.refuse_link(conn, "wrong secret", now))
    }

    /// Sends a fresh random nonce, which the other side's proof must cover.
    fn challenge(&mut self, conn: ConnId, now: Now) {
        let nonce = self.secrets.password(NONCE_BYTES).into_bytes();
        self.send_packet(conn, PacketKind::Challenge, now, |out| out.extend(&nonce));
        if let Some(link) = self.links.get_mut(conn) {
            link.nonces.own = nonce;
        }
    }

    /// Sends the other side a refusal. Returns the reason for this node's log.
    fn refuse_link(&mut self, conn: ConnId, reason: &str, now: Now) -> String {
        self.send_packet(conn, PacketKind::Challenge, now, |_| {});
        format!("{reason}; give all nodes the same --secret-file")
    }
}
