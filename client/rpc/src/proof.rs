//! Peer authentication: nodes prove that they belong to the cluster by knowing the cluster's secret.
//!
//! **Promise.** A [`Proof`] that [`PeerKey::accepts`] was made by a process that knows the cluster's secret, for the
//! stated side of the connection. The proof covers the whole handshake: who calls whom, for what, and what the two
//! remember of each other. It is not valid on another connection or to another node, because each side draws a nonce.
//!
//! ```text
//! proof = keyed BLAKE3 ( side | all that was said )      key = derived from cluster and secret
//! ```
//!
//! **Why.** A node remembers which data directory a peer came with, and stops serving when a peer says that the node's
//! own directory is an old copy. An attacker who could forge either statement could shut nodes out.
//!
//! **Deliberately missing.** Without [TLS](crate::tls), what follows the hello is neither encrypted nor authenticated:
//! a proof keeps strangers out, not those who can change what is on the wire.
//! Contexts have a key of their own (`quorate_protocol::version::sealed`).

use serde::{Deserialize, Serialize};

const KEY_DOMAIN: &str = "quorate 2026 peer proof of a conversation";

/// Shows that its sender knows the cluster's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proof([u8; 32]);

/// The side of a connection that makes a proof. Without the side, a proof could be sent back to its maker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The side that opened the connection.
    Caller,
    /// The side that accepted the connection.
    Listener,
}

/// The key of a cluster's proofs.
#[derive(Clone)]
pub struct PeerKey([u8; 32]);

impl std::fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerKey")
    }
}

impl PeerKey {
    /// Derives the key from the cluster's name and secret.
    #[must_use]
    pub fn new(cluster: &str, secret: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(KEY_DOMAIN);
        for part in [cluster.as_bytes(), secret.as_bytes()] {
            hasher.update(&(part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        Self(*hasher.finalize().as_bytes())
    }

    /// Proves to have said, and been told, `said`.
    #[must_use]
    pub fn prove(&self, side: Side, said: &impl Serialize) -> Proof {
        Proof(*self.tag(side, said).as_bytes())
    }

    /// Whether somebody who knows the secret proves to have said, and been told, `said`. Takes the same time however
    /// wrong the proof is.
    #[must_use]
    pub fn accepts(&self, proof: Proof, side: Side, said: &impl Serialize) -> bool {
        // blake3 compares its hashes in constant time.
        self.tag(side, said) == blake3::Hash::from_bytes(proof.0)
    }

    fn tag(&self, side: Side, said: &impl Serialize) -> blake3::Hash {
        let side: u8 = match side {
            Side::Caller => 0,
            Side::Listener => 1,
        };
        let said =
            quorate_protocol::encoding::encode(said, vec![side]).expect("what is said in a hello always encodes");
        blake3::keyed_hash(&self.0, &said)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_what_was_said_and_for_nothing_else() {
        let key = PeerKey::new("shop", "secret");
        let proof = key.prove(Side::Caller, &("n2", "n3", 7));
        assert!(key.accepts(proof, Side::Caller, &("n2", "n3", 7)));
        assert!(!key.accepts(proof, Side::Listener, &("n2", "n3", 7)), "sent back");
        assert!(!key.accepts(proof, Side::Caller, &("n2", "n3", 8)), "used again");
        assert!(!key.accepts(proof, Side::Caller, &("n2", "n1", 7)), "passed on to another node");
        for other in [PeerKey::new("shop", "Secret"), PeerKey::new("shop2", "secret"), PeerKey::new("shops", "ecret")] {
            assert!(!other.accepts(proof, Side::Caller, &("n2", "n3", 7)));
        }
    }
}
