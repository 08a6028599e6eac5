//! Direct reads, a fast path: a gateway reads from its own node without the Rust client. The answer has no context, and
//! no report on the replicas.
//!
//! If the read fails with time left, the client takes over, with its retries.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Error, Level, Operation, Outcome, Reason, Subject, Verb};
use quorate_protocol::admission::users::Principal;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::client::deadlines::DEFAULT_MICROS;
use quorate_protocol::{BucketId, BucketName};
use quorate_rpc::kv::{Local, ReadRequest};
use quorate_server::{LocalNode, Newest};

/// A read of the newest value of a key.
pub(crate) struct DirectRead<'a> {
    pub(crate) principal: &'a Principal,
    pub(crate) bucket: BucketId,
    pub(crate) key: &'a Bytes,
    pub(crate) level: Option<Level>,
    /// Whether the read needs only the outline of a collection, without its entries.
    pub(crate) outlines: bool,
    /// See [`ReadRequest::shows_newest`].
    pub(crate) shows_newest: bool,
}

impl DirectRead<'_> {
    /// Reads the key from the gateway's own node. Returns `None` if the read failed with time left: a client then takes
    /// over, with its retries and its errors.
    pub(crate) async fn run(&self, node: &LocalNode) -> Result<Option<Newest>, Error> {
        let &Self { principal, bucket, key, level, outlines, shows_newest } = self;
        let micros_left = node.stretched(Duration::from_micros(DEFAULT_MICROS)).as_micros() as u64;
        let request = ReadRequest { bucket, key: key.clone(), level, seen: None, micros_left, shows_newest };
        match node.read_newest(principal, request, outlines).await {
            Err(failure @ Failure { reason: Reason::TimedOut { .. } | Reason::Held, .. }) => {
                Err(self.failed(node, failure))
            }
            found => Ok(found.ok()),
        }
    }

    fn failed(&self, node: &LocalNode, failure: Failure) -> Error {
        let layout = node.layout();
        let rules = layout.buckets().get(&self.bucket);
        let region = || node.region();
        let operation = Box::new(Operation {
            verb: Verb::Get,
            subject: Subject::Key(self.key.clone()),
            bucket: rules.map(|it| it.name.to_string()).filter(|name| name != BucketName::DEFAULT),
            level: self
                .level
                .map(|it| it.in_region(region))
                .or_else(|| Some(layout.regions().level_for(rules?, region))),
            op: None,
            was_sent_before: false,
        });
        Error::Failed { operation, coordinator: node.id(), failure: Box::new(failure), outcome: Outcome::NotApplied }
    }
}
