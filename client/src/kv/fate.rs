//! Outcome queries: finding out whether an operation was applied.
//!
//! A plain query changes nothing. [`AskFate::settle`] also resolves the operation: if it was not applied so far, the
//! key refuses its operation id from then on, even from an attempt that is still in flight.
//!
//! This stops only linearizable attempts, which all pass through the key's Paxos register. A replica or a hint may
//! still deliver an eventual write, so for such a write the answer says only that it had not arrived.

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_protocol::client::idempotency;
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::{Access, Level, OpId};
use quorate_rpc::kv::{NotAppliedWhy, OutcomeReply, UnknownWhy};

use crate::error::{Error, Subject, Verb};
use crate::kv::token::Token;
use crate::operation::{DEFAULT_BUCKET, Target};
use crate::transaction::receipt::Once;
use crate::{Bucket, Outcome, TransactionError};

/// A query for the outcome of an operation on a key, to be sent by `.await`.
#[derive(Clone, Debug)]
#[must_use = "a question is sent by `.await`"]
pub struct AskFate {
    target: Target,
    op: OpId,
    settle: bool,
}

/// The outcome of an operation, as an outcome query finds it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Fate {
    /// The operation was applied.
    Applied {
        /// The key's version right after the operation, if the operation was linearizable.
        token: Option<Token>,
        /// The result of the operation, if the operation was a function such as an increment.
        result: Option<Bytes>,
    },
    /// The operation had no effect and never will.
    NotApplied(NotAppliedWhy),
    /// The nodes do not know yet, or no longer know.
    Unknown(UnknownWhy),
}

impl From<OutcomeReply> for Fate {
    fn from(reply: OutcomeReply) -> Self {
        match reply {
            OutcomeReply::Applied { token, result } => Self::Applied { token: token.map(Token::from), result },
            OutcomeReply::NotApplied(why) => Self::NotApplied(why),
            OutcomeReply::Unknown(why) => Self::Unknown(why),
        }
    }
}

impl Error {
    /// Finds out whether the operation was applied, and makes sure that it will not be applied later. The outcome of an
    /// eventual write that has not arrived stays unknown. `through` is any bucket of the client that sent the
    /// operation.
    ///
    /// # Errors
    /// Too few replicas have answered. Settle the operation again later.
    pub async fn settle(&self, through: &Bucket) -> Result<Fate, Self> {
        let operation = self.operation();
        let Some(op) = self.op().filter(|_| self.outcome() == Outcome::Unknown) else {
            let is_unknown = self.outcome() == Outcome::Unknown;
            return Ok(if is_unknown {
                Fate::Unknown(UnknownWhy::Forgotten)
            } else {
                Fate::NotApplied(NotAppliedWhy::Settled)
            });
        };
        if let Some((commit, id)) = through.commit().with_keys_of(op) {
            return commit.outcome(id).await;
        }
        let bucket = Bucket { name: operation.bucket.as_deref().unwrap_or(DEFAULT_BUCKET).into(), ..through.clone() };
        match &operation.subject {
            Subject::Key(key) if operation.verb != Verb::Commit => bucket.outcome(key, op).settle().await,
            _ => Ok(Fate::Unknown(UnknownWhy::Forgotten)),
        }
    }
}

impl TransactionError {
    /// Finds out whether the transaction was applied, and makes sure that it will not be applied later, like
    /// [`Error::settle`].
    ///
    /// # Errors
    /// Too few replicas have answered. Settle the transaction again later.
    pub async fn settle(&self, through: &Bucket) -> Result<Fate, Error> {
        let Self::Failed { error, .. } = self else { return Ok(Fate::NotApplied(NotAppliedWhy::Settled)) };
        error.settle(through).await
    }
}

impl AskFate {
    pub(crate) fn new(mut target: Target, op: OpId) -> Self {
        target.settings.level = Some(Level::Linearizable);
        target.sent_before = Some(op);
        Self { target, op, settle: false }
    }

    /// Aborts the operation if it has not been applied so far. An eventual write may still arrive.
    pub fn settle(mut self) -> Self {
        self.settle = true;
        self
    }

    /// The total deadline, instead of the client's.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.target.settings.set_deadline(deadline);
        self
    }

    async fn run(self) -> Result<Fate, Error> {
        let Self { target, op, settle } = self;
        let verb = if settle { Verb::Settle } else { Verb::Outcome };
        let budget = target.inner.budget(target.settings.deadline);
        let (snapshot, info) = target.prepare(verb, Access::Read, budget).await?;
        if idempotency::has_receipt(&op) {
            return Box::pin(Once::outcome(&target, op, settle, budget)).await;
        }
        let key = KeyName { bucket: info.id, key: target.key.clone() };
        let result = target.inner.outcome(&key, (op, settle), (&snapshot, &info), target.settings.via, budget).await;
        result.map(Fate::from).map_err(|ended| ended.into_error(target.operation(verb, Some(&info), Some(op)), budget))
    }
}

impl IntoFuture for AskFate {
    type Output = Result<Fate, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.run().boxed()
    }
}
