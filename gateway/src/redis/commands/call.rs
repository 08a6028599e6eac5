//! Direct calls: a single-key Redis command without a Redis connection.
//!
//! HTTP runs a [`Call`] on its own node. The command line and the demo's prompt send the command's words to a node,
//! which runs the same `Call`. From there the command takes the dispatch of the Redis port.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_client::{
    Bucket, Client, Command, Drafts, Error as ClientError, Inapplicable, Level, NodeId, Operation, Outcome, Reason,
    Subject, Token, Verb,
};
use quorate_protocol::Access;
use quorate_protocol::admission::users::Principal;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::api::since::TOO_OLD;
use quorate_protocol::api::validate::check_commands;
use quorate_rpc::kv::{CommandRequest, Local};
use quorate_server::{CommandRunner, ConnectionSlot};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::dispatch::one_key::{Method, OnKeys, counted};
use super::table::{self, Run};
use crate::failure::{Kind, may_be_applied};
use crate::idempotency::IdempotencyKey;
use crate::redis::engine::{Caller, Direct, Gateway};
use crate::redis::resp::{Error, Reply, SIBLINGS};

const NO_STEP: Error = Error::invalid("this command is no step on a collection, such as HSET, SREM or RPUSH");

/// The reply of a command. In JSON, bytes that are not text are `{"base64": ..}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Said {
    /// Redis's nil.
    Nothing,
    /// A count, or a sum.
    Number(i64),
    /// A value, a score, or `OK`.
    Bytes(Bytes),
    /// A list of replies. A field with its value is a list of two, and so is a member with its score.
    List(Vec<Said>),
}

/// Why a command has failed.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum CallError {
    /// Nothing was applied. The text is the error of Redis.
    #[error("{0}")]
    Refused(String),
    /// Nothing was applied, because the command conflicts with the key's current value.
    #[error("{0}")]
    Conflict(String),
    /// Nothing was applied, because the command needs the key's value, and the key has several.
    #[error("{}", Inapplicable::Siblings)]
    Siblings,
    /// Nothing was applied, because a later holder of the lock has written the key.
    #[error("{}", Inapplicable::LockLost)]
    Fenced,
    /// Nothing was sent, because only nodes of the last release have answered.
    #[error(
        "`call` needs a node of 0.1.4 or later, and none answers: start or upgrade one, or use the program of 0.1.3"
    )]
    OldNodes,
    /// The cluster did not serve the command.
    #[error(transparent)]
    #[serde(skip)]
    Failed(#[from] ClientError),
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        match &error {
            Error::Request(failed) => Self::Failed(failed.error.clone()),
            Error::Contended | Error::Inapplicable(Inapplicable::WrongType) => Self::Conflict(error.to_string()),
            _ if error == SIBLINGS => Self::Siblings,
            Error::Inapplicable(Inapplicable::LockLost) => Self::Fenced,
            _ => Self::Refused(error.to_string()),
        }
    }
}

/// Whether a word names a command of hashes, sets, sorted sets or lists.
#[must_use]
pub fn is_collection_command(name: &str) -> bool {
    table::named(name.as_bytes())
        .is_some_and(|command| matches!(command.group(), "hash" | "set" | "sorted-set" | "list"))
}

/// Has a node run a Redis command that names one key, such as `HSET cart:7 milk 1`.
///
/// # Errors
/// A [`CallError`] if the command is refused or its request fails.
pub async fn call(bucket: &Bucket, words: Vec<Bytes>) -> Result<Said, CallError> {
    let (OnKeys { method, .. }, args) = on_one_key(words.clone())?;
    match bucket.call(&args[0], words, if method.writes() { Access::Write } else { Access::Read }).await {
        Ok(answer) => postcard::from_bytes(&answer).map_err(|error| CallError::Refused(error.to_string()))?,
        Err(error) if error.reason() == Some(&TOO_OLD) && !may_be_applied(&error) => Err(CallError::OldNodes),
        Err(mut error) => {
            if let ClientError::Failed { operation, outcome: Outcome::NotApplied, .. } = &mut error
                && needs_consensus(method)
            {
                operation.level = Some(Level::Linearizable);
            }
            Err(error.into())
        }
    }
}

impl CommandRunner for Gateway {
    fn run(
        self: Arc<Self>,
        principal: Principal,
        slot: Arc<ConnectionSlot>,
        request: CommandRequest,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let CommandRequest { bucket, level, words, micros_left } = request;
        let client = self.clients_with_hidden.of(&principal);
        let bucket = level.into_iter().fold(client.bucket(bucket.as_str()), Bucket::at_level);
        let bucket = bucket.deadline(Duration::from_micros(micros_left));
        Box::pin(async move {
            let call = Call { client, bucket, principal: &principal, slot, name: None };
            let answer = match call.run(&self, words).await {
                Err(CallError::Failed(error)) => Err(refusal_or_failure(&error)?),
                answer => answer.map(|(said, _)| said),
            };
            Ok(postcard::to_vec(&answer).expect("numbers and bytes can be encoded").into())
        })
    }
}

/// Passes the error of the gateway's own client on to the caller's client, which may then ask another node.
fn refusal_or_failure(error: &ClientError) -> Result<CallError, Failure> {
    let (outcome, replicas) = (error.outcome(), error.replicas().to_vec());
    match error.reason() {
        Some(reason) => Err(Failure { reason: reason.clone(), outcome, replicas }),
        None if Kind::of(error) == Kind::Invalid => Ok(CallError::Refused(error.to_string())),
        None => Err(Failure { reason: Reason::Overloaded, outcome, replicas }),
    }
}

/// Reports an overloaded or stopping engine as a failure of its node, and not as a refusal of the command.
fn engine_failure(error: Error, operation: Operation, coordinator: NodeId) -> CallError {
    let (reason, outcome) = match error {
        Error::Gateway(Kind::Overloaded, _) => (Reason::Overloaded, Outcome::NotApplied),
        Error::Gateway(Kind::Unavailable, _) => (Reason::ShuttingDown, Outcome::NotApplied),
        Error::Gateway(Kind::Unknown, _) => (Reason::ShuttingDown, Outcome::Unknown),
        other => return other.into(),
    };
    let failure = Box::new(Failure { reason, outcome, replicas: Vec::new() });
    CallError::Failed(ClientError::Failed { operation: Box::new(operation), coordinator, failure, outcome })
}

/// Whether a direct call's command is linearizable at any level.
fn needs_consensus(method: Method) -> bool {
    matches!(method, Method::Write | Method::Append | Method::Merge | Method::Search | Method::Rewrite)
}

/// Who runs a command, and where.
pub(crate) struct Call<'a> {
    pub(crate) client: Client,
    /// A handle of `client`, with the caller's level and options.
    pub(crate) bucket: Bucket,
    pub(crate) principal: &'a Principal,
    pub(crate) slot: Arc<ConnectionSlot>,
    /// Only a command that a node runs as one operation can have an idempotency key.
    pub(crate) name: Option<IdempotencyKey>,
}

impl Call<'_> {
    /// Runs a single-key command. Also returns the level at which the command ran.
    ///
    /// Reads, counts and changes of collections run at the handle's level, as in every client. Any other command is
    /// linearizable. A change that needs consensus still keeps the promise of a level such as `all`: it waits for that
    /// level's replicas. A count or an append does not, as in every client.
    pub(crate) async fn run(self, gateway: &Arc<Gateway>, words: Vec<Bytes>) -> Result<(Said, Level), CallError> {
        let (on_keys @ OnKeys { method, .. }, args) = on_one_key(words)?;
        let is_linearizable = needs_consensus(method);
        if is_linearizable && method.writes() && self.name.is_some() {
            return Err(Error::invalid("this command takes no Idempotency-Key: sent again, it is applied again").into());
        }
        let asked = self.bucket.level_in_force(&args[0]).await?;
        let level = if is_linearizable { Level::Linearizable } else { asked };
        let bucket = self.bucket.name().parse().expect("the bucket exists");
        let caller = Arc::new(Caller {
            gateway: Arc::clone(gateway),
            level: Some(level),
            client: self.client,
            queue: Mutex::default(),
            db: Caller::OWN_BUCKET,
            principal: self.principal.clone(),
            bucket: if is_linearizable { self.bucket.at_level(level) } else { self.bucket },
            slot: self.slot,
            direct: Some(Box::new(Direct {
                bucket,
                name: self.name,
                changed_at: Mutex::new(is_linearizable.then_some(level)),
            })),
        });
        let reply = caller.run_one(on_keys, &args).await.answer.map_err(|error| {
            let (subject, bucket) = (Subject::Key(args[0].clone()), Some(caller.bucket.name().to_owned()));
            let verb = if method.writes() { Verb::Edit } else { Verb::Get };
            let operation = Operation { verb, subject, bucket, level: Some(level), op: None, was_sent_before: false };
            engine_failure(error, operation, gateway.node.id())
        })?;
        let changed_at = caller.direct.as_ref().and_then(|direct| *direct.changed_at.lock());
        let waits = method.writes() && !matches!(method, Method::Add(_) | Method::Append);
        if waits && changed_at == Some(Level::Linearizable) && asked.needs_more_than_consensus() {
            Box::pin(caller.bucket.wait_until_shown(&args[0], asked)).await?;
        }
        Ok((reply.into(), changed_at.unwrap_or(asked)))
    }
}

fn on_one_key(words: Vec<Bytes>) -> Result<(OnKeys, Vec<Bytes>), Error> {
    const ONE_KEY: Error = Error::invalid("only commands on one key run here, such as HSET cart:7 milk 1");
    let (command, args) = table::find(Some(words).filter(|words| !words.is_empty()).ok_or(ONE_KEY)?)?;
    let Run::Keys(on_keys) = command.run else { return Err(ONE_KEY) };
    (on_keys.shape.split(&args).len() == 1).then_some((on_keys, args)).ok_or(ONE_KEY)
}

/// The key and the change of a command, for a transaction.
pub(crate) fn edit_of(words: Vec<Bytes>) -> Result<(Bytes, Command), CallError> {
    let deletes = words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"del"));
    let (OnKeys { method, .. }, args) = on_one_key(words)?;
    match method {
        _ if deletes => Ok((args[0].clone(), Command::Delete)),
        Method::Edit(plan) => Ok((args[0].clone(), plan(&args[1..])?.0)),
        _ => Err(NO_STEP.into()),
    }
}

/// The key and the change of a command that a node runs: a count, or a change of a collection.
pub(crate) fn command_of(words: Vec<Bytes>) -> Option<(Bytes, Command)> {
    let (OnKeys { method, .. }, args) = on_one_key(words).ok()?;
    let edit = match method {
        Method::Edit(plan) => plan(&args[1..]),
        Method::Add(sign) => counted(sign, &args[1..]),
        _ => return None,
    };
    Some((args[0].clone(), edit.ok()?.0))
}

/// Answers a command as if the `earlier` ones had run, and changes nothing. Returns the version that it has read.
pub(crate) async fn preview(
    bucket: &Bucket,
    earlier: Vec<Vec<Bytes>>,
    words: Vec<Bytes>,
) -> (Result<Said, CallError>, Option<Token>) {
    let (drafts, key) = (Drafts::new(), words.get(1).cloned().unwrap_or_default());
    let answer = async {
        let (keys, commands): (Vec<_>, Vec<_>) = earlier.into_iter().map(edit_of).collect::<Result<_, _>>()?;
        // No commit would accept these commands, so the node must not spend its time on them.
        if let Err(excess @ Reason::Excess(_)) = check_commands(&commands) {
            return Err(Error::from(excess.to_string()).into());
        }
        keys.iter().zip(commands).for_each(|(key, command)| drafts.push(bucket, key, command));
        let (on_keys, args) = on_one_key(words)?;
        Ok(match on_keys.method {
            Method::Query(plan) => {
                plan(&args[1..])?.begin(&drafts.enter(bucket), &key).await?.whole(&args[1..], drop).await?.into()
            }
            Method::Edit(plan) => {
                let edit = plan(&args[1..])?;
                edit.1(drafts.run(bucket, &key, edit.0).await?).into()
            }
            _ => return Err(NO_STEP.into()),
        })
    };
    (answer.await, drafts.token(bucket, &key))
}

impl From<Reply> for Said {
    fn from(reply: Reply) -> Self {
        let list = |items: Vec<Reply>| Self::List(items.into_iter().map(Self::from).collect());
        match reply {
            Reply::Nil | Reply::NilArray => Self::Nothing,
            Reply::Integer(number) => Self::Number(number),
            Reply::Bulk(bytes) => Self::Bytes(bytes),
            Reply::Status(text) => Self::Bytes(text.into()),
            Reply::Text(text) | Reply::Double(text) => Self::Bytes(text.into()),
            Reply::Array(items) | Reply::Set(items) => list(items),
            Reply::Fields(items) | Reply::Pairs(items) => {
                Self::List(items.chunks(2).map(|it| list(it.to_vec())).collect())
            }
            _ => unreachable!("no command on a key answers so"),
        }
    }
}

impl Serialize for Said {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            _ if !serializer.is_human_readable() => Self::serialize(self, serializer),
            Self::Nothing => serializer.serialize_none(),
            Self::Number(number) => number.serialize(serializer),
            Self::List(items) => items.serialize(serializer),
            Self::Bytes(bytes) => {
                if let Ok(text) = std::str::from_utf8(bytes) {
                    return text.serialize(serializer);
                }
                let mut map = serializer.serialize_map(Some(1))?;
                map.serialize_entry("base64", &BASE64_STANDARD.encode(bytes))?;
                map.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for Said {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::resp::{SHUTTING_DOWN, SYNTAX};

    #[test]
    fn a_command_that_a_stopping_engine_drops_has_an_unknown_outcome() {
        let subject = Subject::Key("k".into());
        let operation =
            Operation { verb: Verb::Edit, subject, bucket: None, level: None, op: None, was_sent_before: false };
        let reported = |error| engine_failure(error, operation.clone(), NodeId(1));
        assert!(matches!(reported(SHUTTING_DOWN), CallError::Failed(error) if may_be_applied(&error)));
        assert!(matches!(reported(SYNTAX), CallError::Refused(_)));
    }
}
