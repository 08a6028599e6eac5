//! Direct calls: a single-key Redis command without a connection, for HTTP, the command line and the demo's prompt.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_client::{Bucket, Command, Drafts, Error as ClientError, Inapplicable, Level, Reason, Sibling, Token};
use quorate_protocol::api::validate::check_commands;
use serde::ser::{Serialize, SerializeMap, Serializer};
use tokio::time::{Instant, sleep};

use super::data::entry_scan::Scan;
use super::dispatch::one_key::{Method, OnKeys, counted};
use super::table::{self, Run};
use crate::idempotency::IdempotencyKey;
use crate::redis::engine::{Cell, Edit, RETRY_TIMEOUT, Step, newest, peek, run_remotely, write_back};
use crate::redis::resp::{Answer, Error, Reply, SIBLINGS};

const NO_STEP: Error = Error::invalid("this command is no step on a collection, such as HSET, SREM or RPUSH");

/// The reply of a command. In JSON, bytes that are not text are `{"base64": ..}`.
#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Nothing was applied. The text is the error of Redis.
    #[error("{0}")]
    Refused(String),
    /// Nothing was applied, because the command conflicts with the key's current value.
    #[error("{0}")]
    Conflict(String),
    /// Nothing was applied, because the command needs the key's value, and the key has several.
    #[error("the key has siblings: read them, and write with that context")]
    Siblings,
    /// Nothing was applied, because a later holder of the lock has written the key.
    #[error("{}", Inapplicable::LockLost)]
    Fenced,
    /// The cluster did not serve the command.
    #[error(transparent)]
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

/// Runs a Redis command that names one key, such as `HSET cart:7 milk 1`.
///
/// # Errors
/// A [`CallError`] if the command is refused or its request fails.
pub async fn call(bucket: &Bucket, words: Vec<Bytes>) -> Result<Said, CallError> {
    Ok(call_as(bucket, words, None).await?.0)
}

/// Runs a single-key command under an optional idempotency key. Only a command that a node runs as one operation can
/// have such a key. Also returns the level at which the command ran.
///
/// A change that needs consensus still keeps the promise of a level such as `all`: it waits for that level's replicas.
/// A count or an append does not, as in every client.
pub(crate) async fn call_as(
    bucket: &Bucket,
    words: Vec<Bytes>,
    name: Option<IdempotencyKey>,
) -> Result<(Said, Level), CallError> {
    let (on_keys, args) = on_one_key(words)?;
    let mut changed_at = None;
    let reply = run(bucket, on_keys, &args[0], &args[1..], name, &mut changed_at).await?;
    let asked = bucket.level_in_force().await?;
    let waits = on_keys.method.writes() && !matches!(on_keys.method, Method::Add(_) | Method::Append);
    if waits && changed_at == Some(Level::Linearizable) && asked.needs_more_than_consensus() {
        Box::pin(bucket.wait_until_shown(&args[0], asked)).await?;
    }
    Ok((reply.into(), changed_at.unwrap_or(asked)))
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
            Method::Query(_) => run(&drafts.enter(bucket), on_keys, &key, &args[1..], None, &mut None).await?.into(),
            Method::Edit(plan) => {
                let edit = plan(&args[1..])?;
                edit.1(drafts.run(bucket, &key, edit.0).await?).into()
            }
            _ => return Err(NO_STEP.into()),
        })
    };
    (answer.await, drafts.token(bucket, &key))
}

/// Sets `changed_at` to the level of a command that does not simply read at the handle's level.
async fn run(
    bucket: &Bucket,
    OnKeys { step, method, .. }: OnKeys,
    key: &Bytes,
    args: &[Bytes],
    name: Option<IdempotencyKey>,
    changed_at: &mut Option<Level>,
) -> Answer {
    let edit = match method {
        Method::Read | Method::Peek => None,
        Method::Query(plan) => return Box::pin(plan(args)?.begin(bucket, key)).await?.whole(args, drop).await,
        Method::Scan(kind) => return Scan::new(kind, args)?.send(bucket, key, None).await.map(|((reply, _), _)| reply),
        Method::Edit(plan) => plan(args).ok(),
        Method::Add(sign) => counted(sign, args).ok(),
        Method::Write | Method::Append | Method::Merge | Method::Rewrite if name.is_some() => {
            return Err(Error::invalid("this command takes no Idempotency-Key: sent again, it is applied again"));
        }
        Method::Write | Method::Append | Method::Merge | Method::Search | Method::Rewrite => {
            *changed_at = Some(Level::Linearizable);
            return Box::pin(update(bucket, step, key, args)).await;
        }
    };
    if let Some(edit) = edit {
        let (answer, retried) = (edit.answer(), name.and_then(IdempotencyKey::retried));
        let written = retried.into_iter().fold(bucket.edit(key, edit.0), quorate_client::Write::op_id).await;
        *changed_at = written.as_ref().ok().map(quorate_client::Written::level);
        return answer(written);
    }
    let most = AtomicUsize::new(0);
    let cell = |siblings: &[Sibling]| {
        most.fetch_max(siblings.len(), Ordering::Relaxed);
        Ok(Cell::new(newest(siblings), now_ms(bucket)))
    };
    let answer = peek(bucket, key, cell, |cell| step(cell, args)).await;
    check_siblings(bucket, key, most.into_inner()).await.and(answer)
}

/// Refuses a key with several values, once the upgrade is finalised.
async fn check_siblings(bucket: &Bucket, key: &Bytes, siblings: usize) -> Result<(), Error> {
    if siblings > 1 && bucket.has_plain_values(key).await? { Err(SIBLINGS) } else { Ok(()) }
}

async fn update(bucket: &Bucket, step: Step, key: &Bytes, args: &[Bytes]) -> Answer {
    let (since, bucket) = (Instant::now(), &bucket.clone().at_level(Level::Linearizable));
    while since.elapsed() < bucket.stretched(RETRY_TIMEOUT) {
        let begun = Instant::now();
        let (answer, token, mut cell) = run_remotely(bucket, key, now_ms(bucket), |cell| step(cell, args)).await?;
        let needs_value = cell.was_read && !matches!(cell.native, Some(Edit(Command::Delete, _)));
        check_siblings(bucket, key, if needs_value { cell.siblings } else { 0 }).await?;
        match (cell.native.take(), write_back(bucket, key, token, cell).await) {
            (Some(edit), Err(Error::Contended)) => return edit.answer()(bucket.edit(key, edit.0).await),
            (None, Err(Error::Contended)) => sleep(begun.elapsed().mul_f64(rand::random())).await,
            (_, written) => return written.and(answer),
        }
    }
    Err(Error::Contended)
}

fn now_ms(bucket: &Bucket) -> u64 {
    bucket.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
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
