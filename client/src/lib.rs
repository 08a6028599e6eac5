//! The Rust client of a Quorate cluster.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_client::{Client, Level};
//!
//! let kv = Client::connect("127.0.0.1:7400,127.0.0.1:7401").await?;
//! kv.put("cart:7", "milk").level(Level::Quorum).await?;
//! let cart = kv.get("cart:7").await?.single()?;
//! assert_eq!(cart.as_deref(), Some(&b"milk"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! **Promise.** Every operation ends by its total deadline and says what it reached. A failed one says whether it may
//! have been applied. A retry never applies a write twice unnoticed: a duplicate that it cannot rule out stays visible
//! as a sibling.
//!
//! **Who takes part.** The machine [`quorate_protocol::client::retry`] decides about coordinators and retries; this
//! crate connects, sends, keeps time and remembers:
//!
//! ```text
//!  client, builder, bucket   connecting, settings, and the methods that begin an operation
//!  kv/                       operations on keys, as builders: `.await` sends them
//!  types/                    collections, JSON values and locks
//!  transaction/              transactions and logs
//!  session                   what a client has seen of each key
//!  operation/                checks, attempts, deadlines and the final error
//!  net/                      topology, one connection per node, the choice of a coordinator
//! ```
//!
//! **Deliberately missing.** Sending one operation to two coordinators at once: a second one is asked
//! only after the first was silent, because a retried write costs its coordinator a read.

mod admin;
#[cfg(feature = "blocking")]
pub mod blocking;
mod bucket;
mod builder;
mod client;
mod compat;
mod error;
mod kv;
mod net;
mod operation;
mod session;
#[cfg(feature = "testing")]
pub mod testing;
mod transaction;
mod types;

pub use admin::{BucketError, BucketProblem, CreateBucket, EnableFeed};
pub use bucket::Bucket;
pub use builder::ClientBuilder;
pub use bytes::Bytes;
pub use client::Client;
#[doc(hidden)]
pub use compat::{BucketInfo, Keys, SCAN_CONCURRENCY_MAX};
pub use error::{ConnectError, Error, FailedSeed, Operation, SeedError, Subject, Unreached, Verb};
pub use kv::change::{Cas, Change, Changed, Compare, Current, Expect, Expecting, InFull};
pub use kv::context::{Context, ContextTextError};
pub use kv::fate::{AskFate, Fate};
pub use kv::feed::cursor::{Cursor, FeedProblem};
pub use kv::feed::{Feed, FeedEvent, FeedPage};
pub use kv::get::{Conflict, Get, Read};
pub use kv::key_text::KeyText;
#[doc(hidden)]
pub use kv::query::{Answered, Ask, Entries};
pub use kv::resolver::Resolver;
pub use kv::scan::{Items, Scan};
pub use kv::token::{Token, TokenTextError};
pub use kv::value::IntoBytes;
pub use kv::watch::{Update, WATCHES_MAX, Watch, WatchHost};
pub use kv::write::{Write, Written};
pub use net::link::LinkError;
pub use net::topology::InvalidTopology;
pub use operation::clock::DEADLINE_MAX;
pub use quorate_protocol::api::collection::{Collection, Command, Counter, End, Kind, Only, Outline};
pub use quorate_protocol::api::failure::{Outcome, Reason, Receipt, ReplicaReport, ReplicaStatus};
pub use quorate_protocol::api::feed::{InvalidShare, Share};
pub use quorate_protocol::api::staleness::{Staleness, StalenessBound};
pub use quorate_protocol::client::retry::AttemptOptions;
pub use quorate_protocol::paxos::state::Inapplicable;
pub use quorate_protocol::transaction::log::Unreadable;
pub use quorate_protocol::{
    Body, BucketProperties, ClientId, Dot, Level, MediaType, OpId, OpIdTextError, Scope, ScopedLevel,
};
pub use quorate_ring::{NodeId, PartitionId, Region};
pub use quorate_rpc::kv::{Doors, Expiry, NotAppliedWhy, PartitionStatus, Sibling, Status, Topology, UnknownWhy};
pub use quorate_rpc::trace::{InvalidTraceParent, TraceParent};
pub use session::barrier::{Barrier, InvalidBarrier};
pub use session::{LineProblem, SESSION_KEYS_MAX, Session, SessionTextError};
pub use transaction::Transaction;
pub use transaction::commit::Commit;
#[doc(hidden)]
pub use transaction::drafts::Drafts;
pub use transaction::log::{Consumer, Entry, Follow, Log, LogError};
pub use transaction::outcome::{Committed, TransactionError, TransactionId, TransactionIdTextError};
pub use types::collection::{Hash, List, Set, SortedSet};
pub use types::lock::{Lease, Lock, LockError};
pub use types::typed::streams::{TypedEvent, TypedPage, TypedUpdate};
pub use types::typed::{JsonBucket, TypedError, TypedRead, UPDATE_TRIES_MAX, Updated};
