//! The fast path for puts of a gateway: a plain put goes straight to the node in the same process.
//!
//! Such a put needs no builder, session or request slot, and returns no context. Any other write takes the ordinary
//! path.

use bytes::Bytes;
use quorate_protocol::api::validate::check_key;
use quorate_protocol::replica::record::WriteMode;
use quorate_protocol::{Attempt, Body, BucketProperties, Level};
use quorate_rpc::kv::{WriteContext, WriteRequest};

use crate::error::{Error, Verb};
use crate::net::link::Link;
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
        let budget = inner.budget(settings.deadline);
        let (snapshot, info) = inner.bucket(&self.name, budget).await.ok()?;
        let link = snapshot.links.get(&node.id())?;
        let level = self.plain_level(&info, link).filter(|_| snapshot.regions.is_empty())?;
        let now_ms = node.time()?.earliest_ms;
        let op = inner.lanes.lock().issue_eventual(now_ms);
        let request = WriteRequest {
            bucket: info.id,
            key: key.clone(),
            body: body.clone(),
            ttl_ms: None,
            fence: None,
            context: WriteContext::Blind,
            level: Some(level),
            op,
            attempt: Attempt(0),
            session: None,
            micros_left: 0,
            begin_by: None,
            edit: None,
            confirmed: None,
        };
        let written = inner.run_local_first(&request, &snapshot, &info, settings.via, budget).await;
        let operation = || self.target_of(key.clone()).operation(Verb::Put, Some(&info), Some(op));
        Some(written.map(drop).map_err(|ended| ended.into_error(operation(), budget)))
    }

    /// The level of a put, unless that needs a request slot, a check, or more time to begin than usual.
    fn plain_level(&self, info: &BucketProperties, link: &Link) -> Option<Level> {
        let Settings { level, session: None, fence: None, new_op: None, .. } = self.settings else {
            return None;
        };
        let is_quick = link.health.slow_micros(false) <= self.inner.options.begin_micros
            && self.inner.link_settings.round_trip_micros() == 0;
        let is_plain = |level: &Level| matches!(level, Level::One | Level::Quorum | Level::All);
        Some(level.unwrap_or(info.level)).filter(is_plain).filter(|_| is_quick && info.write_mode == WriteMode::Mixed)
    }
}
