//! Client protocol: which node a client asks, how often, and what a retry may do.
//!
//! What a retry may do is part of the protocol: a wrong retry applies a write twice or reports a failure for something
//! that happened. So the decisions are a pure machine, driven by the client and by tests alike.
//!
//! - [`retry`]: coordinators, attempts, back-off, the total deadline;
//! - [`hedging`]: when a stalled coordinator is given up early;
//! - [`op_ids`]: operation ids, request slots and confirmations;
//! - [`idempotency`]: the receipts and operation ids that a caller's own text names;
//! - [`unsettled`]: linearizable writes whose outcome is unknown;
//! - [`cluster_time`]: the time of day that operation ids carry;
//! - [`watch`]: watches on keys.

pub mod cluster_time;
pub mod deadlines;
pub mod hedging;
pub mod idempotency;
pub mod op_ids;
pub mod retry;
pub mod unsettled;
pub mod watch;
