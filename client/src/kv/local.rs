//! Local writes: a gateway's put goes straight to the node in the same process.
//!
//! The local node answers by the deadline, so the first attempt needs no routing and no timers. If that attempt fails,
//! the usual [driver](drive) takes over as if the driver had sent the attempt itself.

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Reason};
use quorate_protocol::api::validate::check_key;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{Attempt, Body, BucketProperties, Level, Scope};
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse, WriteContext, WriteRequest};

use crate::error::{Error, Verb};
use crate::net::link::Link;
use crate::operation::driver::drive;
use crate::operation::{Settings, check_value};
use crate::{Bucket, Token};

impl Bucket {
    /// For gateways: writes a key like `write`, but returns only the token, which only a linearizable write has.
    #[doc(hidden)]
    pub async fn write_here(&self, key: &Bytes, body: Body) -> Result<Option<Token>, Error> {
        match self.try_here(key, &body).await {
            Some(written) => written.map(|()| None),
            None => Ok(self.write(key, body).await?.token()),
        }
    }

    /// Tries the write on the node in this process. Returns `None`, and sends nothing, if the write is not a plain put.
    async fn try_here(&self, key: &Bytes, body: &Body) -> Option<Result<(), Error>> {
        let Self { inner, settings, .. } = self;
        let node = inner.link_settings.local.as_ref().filter(|node| Some(node.id()) == settings.via)?;
        check_key(key).and(check_value(body.value()?)).ok()?;
        // The node's clock first: the attempt must begin no later than the driver assumes.
        let (tick, budget) = (node.tick(), inner.budget(settings.deadline));
        let (snapshot, info) = inner.bucket(&self.name, budget).await.ok()?;
        let (link, micros_left) = (snapshot.links.get(&node.id())?, budget.micros_left());
        let level = self.plain_level(&info, link).filter(|_| snapshot.regions.is_empty())?;
        let now_ms = node.time()?.earliest_ms;
        let op = inner.lanes.lock().issue_eventual(now_ms);
        let request = || WriteRequest {
            bucket: info.id,
            key: key.clone(),
            body: body.clone(),
            ttl_ms: None,
            fence: None,
            context: WriteContext::Blind,
            level: Some(level.into()),
            op,
            attempt: Attempt(0),
            session: None,
            micros_left,
            begin_by: Some(tick + inner.options.begin_micros.min(micros_left)),
            edit: None,
            confirmed: None,
        };
        let failure = match node.call(KeyValueRequest::Write { request: request() }).await {
            Ok(KeyValueResponse::Write(Ok(_))) => return Some(Ok(())),
            Ok(KeyValueResponse::Write(Err(failure))) => failure,
            _ => Failure::refused(Reason::Overloaded),
        };
        let first = Some(Box::new(failure));
        let retry =
            async { drive((&request(), info.level, false), &[link], inner, budget, op.seq, first).await.result };
        let operation = || self.target_of(key.clone()).operation(Verb::Put, Some(&info), Some(op));
        Some(Box::pin(retry).await.map(drop).map_err(|ended| ended.into_error(operation(), budget)))
    }

    /// The level of a put, unless that needs a request slot, a check, or more time to begin than usual.
    fn plain_level(&self, info: &BucketProperties, link: &Link) -> Option<Level> {
        let Settings { level, scope: Scope::Cluster, session: None, fence: None, new_op: None, .. } = self.settings
        else {
            return None;
        };
        let is_quick = link.health.slow_micros(false) <= self.inner.options.begin_micros
            && self.inner.link_settings.round_trip_micros() == 0;
        let is_plain = |level: &Level| matches!(level, Level::One | Level::Quorum | Level::All);
        Some(level.unwrap_or(info.level)).filter(is_plain).filter(|_| is_quick && info.write_mode == WriteMode::Mixed)
    }
}
