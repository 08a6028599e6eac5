//! Every order in which messages can arrive, tried: the cores of the linearizable mode in stateright.
//!
//! **Promise.** What is explored is what a node runs: its replica, the proposer, the linearizable read, the eventual
//! read and write, and how the records of deleted keys are removed. Only their driver is another one. For each
//! configuration every reachable state is visited, and all rules hold in each; their number is asserted, so that no
//! change of the protocol goes by unseen. With each planted bug some rule is broken.
//!
//! Read in this order: `scenario` (what is explored), `world` (the network, and which reductions it takes), `replica`
//! and `coordinator` (the drivers), `purge` (removing records), `moves` (other home replicas), `register` (agreeing on
//! them), `ledger` and `history` (the rules), `chain` (the model), `configurations`, `defects`, `offers`, `claims`.
//! `announced_write`, `expired_read`, `offered_write` and `retried_write` stand alone.
//!
//! **Deliberately missing.** The finisher, which is a read that nobody waits for; forgetting in the table of
//! operations, but for what goes with a removed record; a crash between the steps of a removal; disk faults beyond a
//! lost promise and a lost eventual write. `docs/internals/model-checking.md` sums up the results.
//!
//! Sources: Nadal, stateright; Lamport, *Paxos Made Simple* (2001); Herlihy and Wing, *Linearizability* (1990).

mod announced_write;
mod chain;
mod claims;
mod configurations;
mod coordinator;
mod defects;
mod expired_read;
mod history;
mod ledger;
mod moves;
mod offered_write;
mod offers;
mod purge;
mod register;
mod replica;
mod retried_write;
mod scenario;
mod shared;
mod world;
