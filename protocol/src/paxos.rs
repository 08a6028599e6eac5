//! Paxos: one linearizable compare-and-set register per key, without a leader. Its state is the key's sibling set.
//!
//! Read in this order:
//!
//! - [`ballot`] and [`state`]: the order of proposals, and what the replicas agree on;
//! - [`dedup`] and [`confirmed`]: why a retry is not applied twice, and which operations a key may forget;
//! - [`acceptor`], [`message`], [`replica`] and [`volatile`]: what one replica promises, accepts, answers and stores;
//! - [`read`]: a linearizable read, in one round trip, or two with repair; [`claim`]: the same for many keys;
//! - [`operation`] and [`proposer`]: all changes of the key, including its [votes](crate::transaction::votes).
//!
//! **The register** is the sequence of states that were *chosen*: accepted at one ballot by a majority of the replicas.
//! Each chosen state descends from all earlier chosen ones, because a proposer extends the highest accepted state of a
//! majority, chosen or not.
//!
//! Sources: Rystsov, *CASPaxos: Replicated State Machines without logs* (2018); Lamport, *Paxos Made Simple* (2001).

pub mod acceptor;
mod backoff;
pub mod ballot;
pub mod claim;
pub mod confirmed;
pub mod dedup;
pub mod message;
pub mod operation;
pub mod proposer;
pub mod read;
mod recovery;
pub mod replica;
pub mod state;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod timers;
pub mod volatile;

pub use acceptor::{Accepted, Past, PaxosRecord};
pub use ballot::{Ballot, Ballots};
pub use confirmed::{Confirmation, Confirmations, Confirmed};
pub use message::{PaxosReply, PaxosRequest};
pub use state::{Change, Expect, Function, PaxosState, Token};
