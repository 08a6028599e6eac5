//! Rights and quotas, checked for each call of a client before it is begun. The calls of the doors pass here too.
//!
//! What a right allows and when a quota is reached is decided in [`quorate_node::access`].

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::access::quota::{Cost, Payer, Quota, Rates};
use quorate_node::access::{Principal, Right};
use quorate_node::layout::Layout;
use quorate_node::watch::Followed;
use quorate_protocol::chain::Change;
use quorate_protocol::chain::state::Function;
use quorate_protocol::chain::votes::{KeyName, Update};
use quorate_protocol::collection::{Command, Counter};
use quorate_protocol::log::LogChange;
use quorate_protocol::outcome::{Failure, Reason};
use quorate_protocol::{Body, BucketId, BucketName, ClientId, Level};
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse, ReadRequest, Sibling, WriteContext};
use quorate_rpc::tarpc::ServerError;
use quorate_rpc::transaction::KeyPart;
use smallvec::SmallVec;
use tokio::time::sleep;

use super::KvService;
use super::unsent::Weighed;
use crate::coordinator;

/// How long a refusal for a quota is held back, in milliseconds. A client that tries again at once then costs little.
/// The time is random: refusals that leave together come back together, and others would wait behind that burst.
const REFUSAL_PAUSE_MS: Range<u64> = 50..250;

/// So many keys of a scan cost as much as one operation.
const KEYS_PER_OPERATION: u64 = 10;

/// How long the look at a key of a full bucket may take, in microseconds.
const LOOK_MICROS: u64 = 100_000;

type Answer = Result<KeyValueResponse, ServerError>;
type Payers = SmallVec<[(Payer, Rates); 2]>;

/// What a call needs.
enum Need<'a> {
    /// A login.
    Login,
    /// The right `admin:*`.
    Cluster,
    /// To be of the user whose client this is.
    Client(ClientId),
    Keys(Keys<'a>),
    /// A transaction.
    Several(Vec<Keys<'a>>),
}

/// A call about a key, or about all that begin so.
struct Keys<'a> {
    right: Right,
    bucket: BucketId,
    key: &'a Bytes,
    /// Whose operation it names.
    client: Option<ClientId>,
    /// Whether it counts against quotas.
    is_metered: bool,
    value: Option<Value<'a>>,
}

/// What a write brings.
#[derive(Clone, Copy)]
struct Value<'a> {
    bytes: usize,
    /// Which of the values of the key it replaces. None if it stores nothing.
    replaces: Option<&'a WriteContext>,
    /// It goes to a log, whose entries end up in further keys.
    is_pushed: bool,
}

impl<'a> Value<'a> {
    fn new(bytes: usize, replaces: Option<&'a WriteContext>) -> Self {
        Self { bytes, replaces, is_pushed: false }
    }
}

impl<'a> Keys<'a> {
    fn followed(Followed { bucket, name, .. }: &'a Followed) -> Self {
        Self { right: Right::Read, bucket: *bucket, key: name, client: None, is_metered: false, value: None }
    }
}

/// What a function stores.
fn computed(function: &Function) -> Option<Value<'static>> {
    let bytes = function.values().map(Bytes::len).sum();
    match function {
        Function::Append(_) => Some(Value::new(bytes, Some(&WriteContext::Concurrent))),
        Function::Log(LogChange::Push(_)) => {
            Some(Value { is_pushed: true, ..Value::new(bytes, Some(&WriteContext::Concurrent)) })
        }
        Function::Increment(_) | Function::SetIfGreater(_) => Some(Value::new(bytes, Some(&WriteContext::Blind))),
        Function::Expire(_) | Function::Log(_) => None,
        Function::Edit(commands) => Some(edited(commands)),
    }
}

/// What commands bring. What they store is taken for more, whatever it replaces.
fn edited(commands: &[Command]) -> Value<'static> {
    let stores =
        |command: &Command| command.only_adds() || matches!(command, Command::AddScore { .. } | Command::Set(..));
    let bytes = commands.iter().map(|command| command.values().iter().map(Bytes::len).sum::<usize>()).sum();
    let is_counter = matches!(commands, [Command::Add(Counter::Value, _)]);
    let replaces = if is_counter { &WriteContext::Blind } else { &WriteContext::Concurrent };
    Value::new(bytes, commands.iter().any(stores).then_some(replaces))
}

fn need<'a>(request: &'a KeyValueRequest) -> Need<'a> {
    use KeyValueRequest as Call;
    let reads = |bucket, key| Keys { right: Right::Read, bucket, key, client: None, is_metered: true, value: None };
    let writes =
        |bucket, key, client, value| Keys { right: Right::Write, client: Some(client), value, ..reads(bucket, key) };
    let value = |body: &Body, replaces| body.value().map(|value| Value::new(value.len(), Some(replaces)));
    Need::Keys(match request {
        Call::Read { request } => reads(request.bucket, &request.key),
        Call::Scan { request } => reads(request.bucket, &request.range.prefix),
        Call::Copy { bucket, key } => reads(*bucket, key),
        Call::News { request } => Keys::followed(&request.followed),
        Call::Write { request } => {
            let value = match &request.edit {
                Some(edit) => Some(edited(std::slice::from_ref(&edit.command))),
                None => value(&request.body, &request.context),
            };
            writes(request.bucket, &request.key, request.op.client, value)
        }
        Call::Change { request } => {
            let value = match &request.change {
                Change::Write(body) | Change::Cas { body, .. } => value(body, &WriteContext::Blind),
                Change::Modify(function) => computed(function),
                // These are refused to clients.
                _ => None,
            };
            writes(request.bucket, &request.key, request.op.client, value)
        }
        Call::Outcome { request } => writes(request.bucket, &request.key, request.op.client, None),
        Call::Commit { request } => {
            let of_part = |KeyPart { key, part, .. }: &'a KeyPart| {
                let value = match &part.update {
                    None => return Keys { client: Some(request.id.client), ..reads(key.bucket, &key.key) },
                    Some(Update::Write(body)) => value(body, &WriteContext::Blind),
                    Some(Update::Modify(function)) => computed(function),
                };
                writes(key.bucket, &key.key, request.id.client, value)
            };
            return Need::Several(request.parts.iter().map(of_part).collect());
        }
        Call::Settle { request } => {
            let of_key = |key: &'a KeyName| Keys { client: Some(request.id.client), ..reads(key.bucket, &key.key) };
            return Need::Several(request.keys.iter().map(of_key).collect());
        }
        Call::Confirm { request } => return Need::Client(request.client),
        Call::Compare {} | Call::Scrub {} | Call::Usage {} | Call::Audit {} => return Need::Cluster,
        // These three check more themselves.
        Call::WriteMany { .. } | Call::Layout {} | Call::ChangeLayout { .. } => return Need::Login,
        Call::Topology {}
        | Call::Status {}
        | Call::Metrics {}
        | Call::Tick {}
        | Call::Partitions {}
        | Call::Doors {} => {
            return Need::Login;
        }
    })
}

impl KvService {
    /// Whether there is nothing to check.
    pub(super) fn is_free(&self) -> bool {
        self.asker.principal == Principal::Anybody && self.node.placement.map().layout.access().quotas.is_empty()
    }

    /// Serves a call if its caller may ask for it, and when it is its turn.
    pub(super) async fn guarded(&self, request: KeyValueRequest) -> Answer {
        let payers = match self.admit(need(&request)).await {
            Ok(payers) => payers,
            Err(reason) => {
                let reason = self.refused(reason).await;
                return refusal(&request, reason);
            }
        };
        let followed =
            if let KeyValueRequest::News { request } = &request { Some(request.followed.clone()) } else { None };
        let answer = self.serve_call(request).await?;
        let allowed = match (followed, &answer) {
            // It may have waited for minutes.
            (Some(followed), _) => self.admit(Need::Keys(Keys::followed(&followed))).await.map(drop),
            _ if payers.is_empty() => return Ok(answer),
            (_, KeyValueResponse::Read(Ok(_)) | KeyValueResponse::Scan(Ok(_)) | KeyValueResponse::Copy(Ok(_))) => {
                self.node.meters.lock().hand_out(self.node.clock.tick(), &payers, cost_of(&answer))
            }
            _ => {
                self.node.meters.lock().charge(self.node.clock.tick(), &payers, cost_of(&answer));
                Ok(())
            }
        };
        let Err(reason) = allowed else { return Ok(answer) };
        let refusal = withheld(answer);
        Ok(refusal(Failure::refused(self.refused(reason).await)))
    }

    /// Whether the caller has the right `admin` over a bucket, or over all.
    pub(crate) fn administers(&self, layout: &Layout, bucket: Option<&BucketName>) -> Result<(), Reason> {
        self.asker.principal.may(layout, self.node.now_s(), (Right::Admin, bucket, b""))
    }

    /// Counts a refusal, and holds it back if it is for a quota.
    pub(crate) async fn refused(&self, mut reason: Reason) -> Reason {
        self.node.metrics.access.refused(&reason);
        if let Reason::OverQuota { retry_after_ms, .. } = &mut reason {
            let pause_ms = rand::random_range(REFUSAL_PAUSE_MS);
            sleep(Duration::from_millis(pause_ms)).await;
            *retry_after_ms = retry_after_ms.saturating_sub(pause_ms).max(1);
        } else if let Some(untold) = self.node.refusals.turn() {
            tracing::warn!(who = %self.asker.principal, %reason, untold, "request denied");
        }
        reason
    }

    /// Waits until a call may begin. Returns who pays for its answer.
    async fn admit(&self, need: Need<'_>) -> Result<Payers, Reason> {
        let (layout, principal, now_s) = (self.node.placement.layout(), &self.asker.principal, self.node.now_s());
        principal.logged_in(&layout, now_s)?;
        match need {
            Need::Login => Ok(Payers::new()),
            Need::Cluster => self.administers(&layout, None).map(|()| Payers::new()),
            Need::Client(client) => self.owns(client).then(Payers::new).ok_or(Reason::ForeignOperation),
            Need::Keys(keys) => self.admit_keys(&layout, keys).await,
            Need::Several(several) => {
                let mut payers = Payers::new();
                for keys in several {
                    let mut more = Box::pin(self.admit_keys(&layout, keys)).await?;
                    more.retain(|payer| !payers.contains(payer));
                    payers.extend(more);
                }
                Ok(payers)
            }
        }
    }

    /// Whether the operations of a client are the caller's.
    fn owns(&self, client: ClientId) -> bool {
        self.asker.principal.user_name().is_none_or(|name| name.client(client) == client)
    }

    async fn admit_keys(&self, layout: &Layout, keys: Keys<'_>) -> Result<Payers, Reason> {
        let (principal, now_s) = (&self.asker.principal, self.node.now_s());
        let user = principal.logged_in(layout, now_s)?;
        let bucket = layout.buckets().get(&keys.bucket).map(|bucket| &bucket.name);
        principal.may(layout, now_s, (keys.right, bucket, keys.key))?;
        if !keys.client.is_none_or(|client| self.owns(client)) {
            return Err(Reason::ForeignOperation);
        }
        let of_user = principal.user_name().zip(user).filter(|(_, user)| user.quota != Quota::default());
        let of_bucket = bucket.and_then(|bucket| layout.access().quotas.get_key_value(bucket));
        let quotas = of_user.map(|(name, user)| (Payer::User(name.clone()), user.quota)).into_iter();
        let quotas: SmallVec<[_; 2]> =
            quotas.chain(of_bucket.map(|(name, quota)| (Payer::Bucket(name.clone()), *quota))).collect();
        let limited = quotas.iter().filter(|(_, quota)| keys.is_metered && quota.rates != Rates::default());
        let payers: Payers = limited.map(|(payer, quota)| (payer.clone(), quota.rates)).collect();
        if !payers.is_empty() {
            let cost =
                Cost { operations: 1, bytes: (keys.key.len() + keys.value.map_or(0, |value| value.bytes)) as u64 };
            let wait = self.node.meters.lock().admit(self.node.clock.tick(), &payers, cost)?;
            if wait > 0 {
                sleep(Duration::from_micros(wait)).await;
            }
        }
        if let Some(Value { bytes, replaces: Some(replaces), .. }) = keys.value {
            for (payer, quota) in quotas.iter().filter(|(_, quota)| quota.limits_size()) {
                self.has_room(&keys, (payer, quota), (bytes, replaces)).await?;
            }
        }
        Ok(payers)
    }

    /// Who is full may still write what adds nothing. Only then is the key looked at.
    async fn has_room(
        &self,
        keys: &Keys<'_>,
        (payer, quota): (&Payer, &Quota),
        (bytes, replaces): (usize, &WriteContext),
    ) -> Result<(), Reason> {
        let held = self.node.tasks.usage().of(payer);
        let Err(full) = quota.takes(payer, held, (true, true)) else { return Ok(()) };
        let (bucket, key) = (keys.bucket, keys.key.clone());
        // Replicas show a linearizable write a moment after it was acknowledged; two of them do so sooner than one.
        let look = ReadRequest { bucket, key, level: Some(Level::Quorum), seen: None, micros_left: LOOK_MICROS };
        let Ok(found) = Box::pin(coordinator::read(&self.node, look)).await else { return Err(full) };
        let is_replaced = |sibling: &&Sibling| match replaces {
            WriteContext::Seen(sealed) => {
                self.node.seal.open(bucket, keys.key, sealed).is_ok_and(|seen| seen.covers(sibling.dot))
            }
            WriteContext::Blind => true,
            WriteContext::Concurrent => false,
        };
        let freed = found.siblings.iter().filter(is_replaced).map(|it| it.value.len()).reduce(usize::saturating_add);
        let adds_key = found.siblings.is_empty() || keys.value.is_some_and(|value| value.is_pushed);
        quota.takes(payer, held, (adds_key, freed.is_none_or(|freed| bytes > freed)))
    }
}

/// What an answer costs beyond its request.
fn cost_of(answer: &KeyValueResponse) -> Cost {
    let keys = if let KeyValueResponse::Scan(Ok(page)) = answer { page.keys.len() } else { 0 };
    Cost { operations: keys as u64 / KEYS_PER_OPERATION, bytes: answer.bytes() as u64 }
}

/// Drops the answer to a read. Returns what makes its refusal.
fn withheld(answer: KeyValueResponse) -> fn(Failure) -> KeyValueResponse {
    use KeyValueResponse as Said;
    match answer {
        Said::Scan(_page) => |failure| Said::Scan(Err(failure)),
        Said::Copy(_) => |failure| Said::Copy(Err(failure)),
        Said::News(_) => |failure| Said::News(Err(failure)),
        _ => |failure| Said::Read(Err(failure)),
    }
}

/// The answer to a call that is not begun.
fn refusal(request: &KeyValueRequest, reason: Reason) -> Answer {
    use {KeyValueRequest as Call, KeyValueResponse as Said};
    let failure = Failure::refused(reason);
    Ok(match request {
        Call::Read { .. } => Said::Read(Err(failure)),
        Call::Write { .. } => Said::Write(Err(failure)),
        Call::WriteMany { .. } => Said::WriteMany(Err(failure)),
        Call::Change { .. } => Said::Change(Err(failure)),
        Call::Outcome { .. } => Said::Outcome(Err(failure)),
        Call::Commit { request } => Said::Commit(Err(failure.of(request.attempt))),
        Call::Settle { .. } => Said::Settle(Err(failure)),
        Call::Scan { .. } => Said::Scan(Err(failure)),
        Call::News { .. } => Said::News(Err(failure)),
        Call::Copy { .. } => Said::Copy(Err(failure)),
        Call::Usage {} => Said::Usage(Err(failure)),
        Call::Audit {} => Said::Audit(Err(failure)),
        _ => return Err(quorate_rpc::kv::refusal(&failure.reason)),
    })
}
