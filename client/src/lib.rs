//! The Rust client of Quorate, a replicated key-value store with a consistency level on every request.
//!
//! # Read and write
//!
//! Connect once, and clone the [`Client`] into each task. An operation is a builder, which `.await` sends.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use quorate_client::{Client, Level};
//!
//! let kv = Client::connect("127.0.0.1:7400,127.0.0.1:7401").await?;
//! kv.put("session:7", "kim").ttl(Duration::from_mins(30)).await?;
//! let user = kv.get("session:7").at_level(Level::One).await?.single()?;
//! let visits = kv.incr("visits", 1).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Two plain puts of one key at the same time leave one value. Two puts with a [context](Write::context) are both kept,
//! as *siblings*, and [`Read::single`] then fails, unless a [`Resolver`] makes one value of them.
//!
//! # Choose a level
//!
//! `at_level` takes every [`Level`]: on one operation, on a [`Bucket`], or on the client. The default is the bucket's
//! own level, usually `quorum`. [`Client::cas`], [`Client::incr`] and transactions are always linearizable.
//!
//! # Typed values and transactions
//!
//! Any type that serde knows is stored as JSON. [`Client::transact`] reads, decides and writes several keys, all or
//! none. It runs its function again if another client was faster.
//!
//! ```no_run
//! # use quorate_client::{Client, TransactionError};
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Item {
//!     stock: u32,
//! }
//!
//! /// Sells one item, once for each order number.
//! async fn sell(kv: &Client, order: &str, key: &str) -> Result<(), TransactionError> {
//!     kv.transact(async |t| {
//!         if let Some(Item { stock: stock @ 1.. }) = t.json(key).await?
//!             && t.claim(order).await?
//!         {
//!             t.put_json(key, &Item { stock: stock - 1 }).incr("sold", 1);
//!         }
//!         Ok(())
//!     })
//!     .await
//! }
//! ```
//!
//! # When an operation fails
//!
//! Every operation ends by its deadline, and [`Error::outcome`] says whether the operation may have been applied. After
//! [`Outcome::NotApplied`], repeat the operation as you like. After [`Outcome::Unknown`], ask [`Error::settle`], or
//! name the write beforehand, so that any repeat is safe:
//!
//! ```no_run
//! # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
//! let sold = kv.incr("sold", 1).idempotency_key("order 17").await?;
//! # Ok(())
//! # }
//! ```
//!
//! Any call may be spawned, and may be dropped at any `await`. A dropped write may still be applied, but it leaves no
//! lock and no held key. An option that an operation cannot apply is refused, as [`Error::Unsupported`].
//!
//! # Where to look
//!
//! | to | see |
//! |---|---|
//! | connect with TLS, a login or a region | [`ClientBuilder`] |
//! | keep one type of value in a bucket | [`JsonBucket`] |
//! | list keys, or follow their changes | [`Scan`], [`Watch`], [`Feed`] |
//! | use hashes, sets and lists | [`Hash`](struct@Hash), [`Set`], [`SortedSet`], [`List`] |
//! | take a lock, and fence writes with it | [`Lock`], [`Bucket::fence`] |
//! | change several keys in one request | [`Commit`] |
//! | process events exactly once | [`Log`], [`Consumer`] |
//! | read your own writes at a weak level | [`Session`] |
//! | create a bucket | [`Client::create_bucket`] |
//!
//! # Features
//!
//! | feature | gives |
//! |---|---|
//! | `tls`, a default | encrypted connections, and logins |
//! | `blocking` | `.wait()` in place of `.await`, for programs without async |
//! | `testing` | `testing::Cluster`: real nodes for a test, which can kill and pause them |

// The machine `quorate_protocol::client::retry` decides about coordinators and retries. This crate connects, sends,
// keeps time and remembers:
//
//  client, builder, bucket   connecting, settings, and the methods that begin an operation
//  kv/                       operations on keys, as builders: `.await` sends them
//  types/                    collections, JSON values and locks
//  transaction/              transactions and logs
//  session                   what a client has seen of each key
//  operation/                checks, attempts, deadlines and the final error
//  net/                      topology, one connection per node, the choice of a coordinator

mod admin;
#[cfg(feature = "blocking")]
pub mod blocking;
mod bucket;
mod builder;
mod client;
pub mod cluster;
pub mod details;
mod error;
mod kv;
mod net;
#[expect(clippy::result_large_err, reason = "a reply is as large as `Ended`, so a box would save nothing")]
mod operation;
mod session;
#[cfg(feature = "testing")]
pub mod testing;
#[expect(clippy::result_large_err, reason = "programs match the fields of `TransactionError`, so none can be boxed")]
mod transaction;
mod types;

pub use admin::{BucketError, BucketProblem, CreateBucket, EnableFeed};
pub use bucket::Bucket;
pub use builder::ClientBuilder;
pub use bytes::Bytes;
pub use client::Client;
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
#[doc(hidden)]
pub use kv::write::content_of_command;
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
pub use quorate_protocol::{Body, BucketProperties, ClientId, Dot, Level, MediaType, OpId, OpIdTextError};
pub use quorate_ring::{NodeId, PartitionId, Region, Zone};
pub use quorate_rpc::kv::{Doors, Expiry, NotAppliedWhy, PartitionStatus, Sibling, Status, Topology, UnknownWhy};
pub use quorate_rpc::trace::{InvalidTraceParent, TraceParent};
pub use session::barrier::{Barrier, InvalidBarrier};
pub use session::{LineProblem, SESSION_KEYS_MAX, Session, SessionTextError};
pub use transaction::Transaction;
pub use transaction::commit::Commit;
#[cfg(feature = "internal")]
#[doc(hidden)]
pub use transaction::drafts::Drafts;
pub use transaction::log::{Consumer, Entry, Follow, Log, LogError};
pub use transaction::outcome::{Committed, TransactionError, TransactionId, TransactionIdTextError};
pub use types::collection::{Hash, List, Set, SortedSet};
pub use types::lock::{Lease, Lock, LockError};
pub use types::typed::streams::{TypedEvent, TypedPage, TypedUpdate};
pub use types::typed::{JsonBucket, TypedError, TypedRead, UPDATE_TRIES_MAX, Updated};

/// Another name of [`Level`].
pub type ScopedLevel = Level;
