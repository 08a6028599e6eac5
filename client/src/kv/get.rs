//! Reads: the request for one key, and its result.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::api::collection::{Kind, Outline};
use quorate_protocol::api::failure::Receipt;
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::{Access, Body, Level, SealedContext};
use quorate_rpc::kv::{ReadReply, ReadRequest, ScannedValue, Sibling};

use crate::error::{Error, Verb};
use crate::kv::context::Context;
use crate::kv::key_text::KeyText;
use crate::kv::resolver::Resolver;
use crate::kv::token::Token;
use crate::kv::value::IntoBytes;
use crate::operation::Target;
use crate::session::Session;

/// A read to be sent by `.await`.
#[derive(Clone, Debug)]
#[must_use = "a read is sent by `.await`"]
pub struct Get {
    target: Target,
}

impl Get {
    pub(crate) fn new(target: Target) -> Self {
        Self { target }
    }

    /// The level, instead of the client's or the bucket's: `Level::One`, `Level::LOCAL_QUORUM`, `Level::within(..)`.
    pub fn at_level(mut self, level: Level) -> Self {
        self.target.settings.set_level(level);
        self
    }

    /// The total deadline, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.target.settings.set_deadline(deadline);
        self
    }

    /// Runs the read in `session`: the read shows at least what the session has seen, and the session remembers the
    /// result.
    pub fn session(mut self, session: &Session) -> Self {
        self.target.settings.session = Some(session.clone());
        self
    }

    async fn run(self) -> Result<Read, Error> {
        let target = self.target;
        let budget = target.inner.budget(target.settings.deadline);
        let (snapshot, info) = target.prepare(Verb::Get, Access::Read, budget).await?;
        let guard = target.turn(Verb::Get, &info, budget).await?;
        let request = ReadRequest {
            bucket: info.id,
            key: target.key.clone(),
            level: target.level_sent(&info),
            seen: guard.as_ref().and_then(|guard| guard.seen()),
            micros_left: 0,
            shows_newest: false,
        };
        let result = target.inner.run_local_first(&request, &snapshot, &info, target.settings.via, budget).await;
        let (reply, _) =
            result.map_err(|ended| ended.into_error(target.operation(Verb::Get, Some(&info), None), budget))?;
        if let Some(guard) = guard {
            guard.remember(reply.context.clone(), !reply.siblings.is_empty());
        }
        Ok(Read::new(target.key, request.level, reply).resolved_by(target.settings.resolver.as_ref()))
    }
}

impl IntoFuture for Get {
    type Output = Result<Read, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.run().boxed()
    }
}

/// The result of reading one key: its values, and the context for the next write.
#[derive(Clone, Debug)]
pub struct Read {
    key: Bytes,
    siblings: Vec<Sibling>,
    context: Context,
    token: Option<Token>,
    unseen: u64,
    is_hidden: bool,
    staleness: Option<Staleness>,
    receipt: Receipt,
    resolver: Option<Resolver>,
}

impl Read {
    pub(crate) fn new(key: Bytes, asked: Option<Level>, mut reply: ReadReply) -> Self {
        reply.receipt.level = asked.map_or(reply.receipt.level, |asked| reply.receipt.level.refined(asked));
        let token = reply.token.map(Token::from);
        let ReadReply { siblings, context, unseen, is_hidden, staleness, receipt, .. } = reply;
        let context = context.into();
        Self { key, siblings, context, token, unseen, is_hidden, staleness, receipt, resolver: None }
    }

    /// Attaches the resolver with which [`Self::single`] merges the siblings of this read.
    pub(crate) fn resolved_by(mut self, resolver: Option<&Resolver>) -> Self {
        self.resolver = resolver.filter(|_| self.siblings.len() > 1).cloned();
        self
    }

    /// Builds the read for a key that a scan found. The read carries the receipt of its page.
    pub(crate) fn scanned(key: Bytes, found: ScannedValue, (receipt, level): (&Receipt, Level)) -> Self {
        let context = found.context.unwrap_or_else(|| SealedContext::from_bytes(Bytes::new()));
        let (siblings, token) = (found.siblings, found.token);
        Self::new(
            key,
            Some(level),
            ReadReply {
                siblings,
                context,
                token,
                unseen: 0,
                is_hidden: false,
                staleness: None,
                receipt: receipt.clone(),
            },
        )
    }

    /// The level that was reached.
    pub fn level(&self) -> Level {
        self.receipt.level
    }

    /// The value, or `None` if the key is absent or deleted. A collection is one value, see [`Sibling::collection`].
    /// Above 1 MiB that value is only its [outline](Self::outline).
    ///
    /// # Errors
    /// [`Conflict`] when concurrent writes left several values, and the client or the bucket has no [`Resolver`].
    pub fn single(&self) -> Result<Option<Bytes>, Conflict> {
        match self.siblings.as_slice() {
            [] => Ok(None),
            [only] => Ok(Some(only.value.clone())),
            siblings => self.resolver.as_ref().and_then(|it| it.resolve(siblings)).map(Some).ok_or_else(|| Conflict {
                key: self.key.clone(),
                siblings: siblings.to_vec(),
                context: self.context.clone(),
            }),
        }
    }

    /// Returns a new value that keeps the expiry and the media type of the value that was read, for
    /// [`Bucket::write`](crate::Bucket::write). Among siblings the latest expiry wins. If any sibling has no expiry,
    /// the new value has none.
    pub fn replacement(&self, value: impl IntoBytes) -> Body {
        let expiries: Option<Vec<u64>> = self.siblings.iter().map(|sibling| Some(sibling.expiry?.at_ms)).collect();
        let is_plain = |sibling: &&Sibling| {
            Kind::of(sibling.media_type.as_ref()).is_none() && !Outline::is(sibling.media_type.as_ref())
        };
        let media_type = self.siblings.last().filter(is_plain).and_then(|sibling| sibling.media_type.clone());
        Body::until(value.into_bytes(), expiries.and_then(|all| all.into_iter().max())).typed(media_type)
    }

    /// The kind and the size of the key's collection, if that is too large for a value. The value in its place is then
    /// this outline as JSON, without any entry.
    pub fn outline(&self) -> Option<Outline> {
        self.siblings.iter().rev().find_map(Sibling::outline)
    }

    /// The current values with their origin, oldest first: none if the key is absent or deleted, several after
    /// concurrent writes.
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// The current values, oldest first.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.siblings.iter().map(|sibling| &sibling.value)
    }

    /// The value's remaining time to live, by the clock of the node that answered. `None` if there is no value, or it
    /// does not expire. Among siblings, the first to expire counts.
    pub fn ttl(&self) -> Option<Duration> {
        let left = self.siblings.iter().filter_map(|sibling| Some(sibling.expiry?.left_ms));
        left.min().map(Duration::from_millis)
    }

    /// Returns the context of this read. Pass it to the write that replaces the values that were read. An absent key
    /// has a context too.
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns the version that a read at `linearizable` saw. A compare-and-set may expect this token, and it also
    /// serves as a fencing token. Reads at other levels have no token.
    pub fn token(&self) -> Option<Token> {
        self.token
    }

    /// Returns about how many changes of the key this read has seen that its session had not seen. A number above one
    /// means that the session missed states in between.
    pub fn unseen(&self) -> u64 {
        self.unseen
    }

    /// Whether the key has values that a Redis client is not shown. Only a gateway's client is told.
    #[doc(hidden)]
    pub fn is_hidden(&self) -> bool {
        self.is_hidden
    }

    /// Returns how far behind the answer of a read at `within:T` can be, or why the read ran at `quorum`.
    pub fn staleness(&self) -> Option<Staleness> {
        self.staleness
    }

    /// Returns the receipt of the read: the level and replicas that it reached, its repairs and its times.
    pub fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// The key that was read.
    pub fn key(&self) -> &Bytes {
        &self.key
    }
}

/// A key has several values, left by writes that had not seen each other. No value is better than the others; the
/// program decides.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{} has {} siblings; merge them and put the result with the context of this \
    read", KeyText(key), siblings.len())]
pub struct Conflict {
    key: Bytes,
    siblings: Vec<Sibling>,
    context: Context,
}

impl Conflict {
    /// Returns the key that has conflicting values.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// The values with their origin, oldest first; at least two.
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// Returns the context that a write needs to replace all the siblings.
    pub fn context(&self) -> &Context {
        &self.context
    }
}
