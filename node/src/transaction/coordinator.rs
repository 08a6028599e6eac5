//! The transaction coordinator: runs the [commit protocol](super::commit) against the keys of the cluster.
//!
//! A *step* is what the protocol asks of one key, such as a vote or the outcome, and is a Paxos operation on that key.
//! If this node is a replica of the key, it proposes the step itself. So the steps of many keys share messages and
//! syncs.
//!
//! But proposers compete for a key that several nodes change. So if another node has just changed the key, or this node
//! is no replica, a step goes to the key's first replica that is up and not [impaired](impairment), as the requests of
//! clients do. All proposals for a busy key then meet in one queue. Each region has its own first replica. If that
//! replica does not answer, this node proposes.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{Either, maybe_done, select};
use quorate_protocol::admission::quota::{Payer, Quota};
use quorate_protocol::admission::users::{Grant, User};
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::api::message::Aborted;
use quorate_protocol::api::since;
use quorate_protocol::api::validate::{self, check_issued, check_transaction};
use quorate_protocol::paxos::operation::Decision;
use quorate_protocol::paxos::{Accepted, Change};
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::votes::{KeyName, Part, Transaction};
use quorate_protocol::version::siblings::Known;
use quorate_protocol::{Attempt, Level, OpId, Options, Tick};
use quorate_ring::{NodeId, PreferenceList};

use crate::admission::large_requests;
use crate::coordinator::request::{Operation, Request, Response};
use crate::membership::{impairment, stalls};
use crate::message::{FINISHED_MAX, NoAnswer, Proposal, TaskRequest, TaskResponse};
use crate::replica::loading::is_in_memory;
use crate::replica::pages::fetch::whole;
use crate::task::lock;
use crate::transaction::commit::{Arbiter, Commit, KeyResponse, MANY_KEYS_AT_ONCE, Registers, Resolution};
use crate::transaction::running::is_tracked;
use crate::transaction::staging::Staging;
use crate::transaction::{bulk, commit};
use crate::{Env, Node, coordinator};

/// Most forwarded steps in flight. They may wait long, and share connections with Paxos messages.
const FORWARDED_MAX: usize = 1_024;

/// Pause before a step is tried again, in microseconds.
const RETRY_AFTER: u64 = 20_000;

/// The longest pause before a retry. The pause doubles up to this limit while nodes are overloaded, because each try
/// may load a large record.
const RETRY_AFTER_MAX: u64 = 320_000;

/// How long a key counts as busy after another node has changed it, in milliseconds.
const BUSY_MS: u64 = 1_000;

/// How long a key of a separable transaction may take to vote, in microseconds in a near network.
const SEPARABLE_VOTE_WITHIN: u64 = 1_000_000;

/// The most bytes of a key that counts as small.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// Checks a client's transaction.
///
/// # Errors
/// The transaction is beyond a limit, needs a later cluster version, or the time in its id is far ahead of the clock.
pub fn check(node: &Node<impl Env>, id: OpId, keys: &[KeyName], parts: &[Part]) -> Result<(), Failure> {
    check_transaction(keys, parts)
        .and(since::check_transaction(node.layout().version(), parts.iter()))
        .and(check_issued(&id, node.latest_ms()))
        .map_err(Failure::refused)
}

/// Checks a client's bulk transaction.
pub(crate) fn check_bulk(node: &Node<impl Env>, id: OpId, keys: &[KeyName], parts: &[Part]) -> Result<(), Failure> {
    validate::check_bulk(keys, parts)
        .and(since::check_transaction(node.layout().version(), parts.iter()))
        .and(check_issued(&id, node.latest_ms()))
        .map_err(Failure::refused)
}

/// Commits a transaction that has passed [`check`]. The client gets its `answer` before the keys have the outcome,
/// unless it waits `until_written`.
///
/// A `bulk` transaction has its staging, and a last check before its commit. Its steps have their own time-outs.
pub(crate) async fn commit(
    node: &Node<impl Env>,
    commit: &Commit,
    bulk: Option<(&Bulk, &Staging, impl Future<Output = bool>)>,
    deadline: Tick,
    until_written: bool,
    answer: impl FnOnce(Result<Resolution, Failure>),
) {
    // A key that cannot vote would keep the others locked until it can.
    if let Some(reason) = commit.transaction.keys.iter().find_map(|key| out_of_reach(node, &key)) {
        return answer(Err(Failure::refused(reason).of(commit.attempt)));
    }
    let _running =
        is_tracked(&commit.transaction, node.options()).then(|| node.transactions.running.enter(commit.transaction.id));
    let is_separable = bulk.as_ref().is_some_and(|(bulk, ..)| bulk.is_separable);
    let cluster = Cluster { is_separable, ..Cluster::own(node) };
    if is_separable && let Err(failure) = Box::pin(ask_primary(&cluster, commit)).await {
        answer(Err(without_retry(failure)));
        Box::pin(commit::settle(&cluster, &commit.transaction)).await;
        return;
    }
    let (resolution, rest) = if let Some((_, staging, holds)) = bulk {
        let prepare = Box::pin(async {
            staging.run(node, &commit.transaction).await?;
            if holds.await { Ok(()) } else { Err(bulk::Objection::No(Aborted::Conflict(0))) }
        });
        let (mut resolution, rest) = Box::pin(bulk::commit(&cluster, commit, prepare)).await;
        if let Ok(Resolution::Committed(answers)) = &mut resolution {
            staging.indexes().for_each(|index| answers[index] = None);
        }
        (if is_separable { resolution.map_err(without_retry) } else { resolution }, Either::Left(rest))
    } else {
        let (resolution, rest) = commit::commit(&Cluster::until(node, deadline), commit).await;
        (resolution, Either::Right(rest.finish(&cluster)))
    };
    let mut rest = pin!(maybe_done(rest));
    if until_written && matches!(resolution, Ok(Resolution::Committed(_))) {
        // The answer must not wait beyond the deadline for a key that is silent.
        let now = node.now();
        select(&mut rest, pin!(node.env.sleep_until(now.after(deadline.since(now) / 2)))).await;
    }
    answer(resolution);
    rest.await;
}

/// Has the primary key of a bulk transaction vote before any other key is held. Only the primary key can release the
/// others, so it must have a majority. It repeats its vote when all keys are asked.
async fn ask_primary(cluster: &Cluster<'_, impl Env>, commit: &Commit) -> Result<(), Failure> {
    let Commit { transaction, parts, attempt } = commit;
    let primary = transaction.keys.primary().ok_or(Reason::OtherKeys)?;
    let vote = Change::Vote(Arc::clone(transaction), parts[0].clone());
    // No vote commits a bulk transaction, so this attempt has applied nothing.
    let unapplied = |failure| Failure { outcome: Outcome::NotApplied, ..failure }.of(*attempt);
    cluster.change(&primary, Some(transaction.id), vote).await.map(drop).map_err(unapplied)
}

/// Keeps the client from retrying a separable transaction that was not applied. Each retry would hold the keys again.
fn without_retry(failure: Failure) -> Failure {
    let would_retry = failure.outcome == Outcome::NotApplied && failure.reason.is_retryable();
    if would_retry { Failure::refused(Reason::Settled) } else { failure }
}

/// Returns the outcome of a transaction, and resolves the transaction if it is undecided. See [`commit::outcome`].
///
/// # Errors
/// Too few keys have answered, or [`check`] refuses the transaction.
pub async fn outcome(
    node: &Node<impl Env>,
    (id, keys): (OpId, &[KeyName]),
    deadline: Tick,
) -> Result<quorate_protocol::api::outcome::OutcomeReply, Failure> {
    check(node, id, keys, &vec![Part::default(); keys.len()])?;
    commit::outcome(&Cluster::until(node, deadline), id, keys).await
}

fn replicas(node: &Node<impl Env>, key: &KeyName) -> Option<PreferenceList> {
    Some(node.layout().of_part(node.locate(key.bucket, &key.key).part())?.homes.clone())
}

fn out_of_reach(node: &Node<impl Env>, key: &KeyName) -> Option<Reason> {
    let Some(replicas) = replicas(node, key) else { return Some(Reason::Refused { refusal: Refusal::UnknownBucket }) };
    let needed = Needed::majority(&replicas);
    let alive = replicas.iter().filter(|replica| node.is_up(*replica)).fold(0, |alive, _| alive + 1);
    (!needed.is_met(&replicas, |replica| node.is_up(replica)))
        .then(|| Reason::Unreachable { needed: needed.count(), alive })
}

/// The key's first responsive replica, if possible in this region, of those that miss the fewest peers; or else this
/// node.
fn first_replica(node: &Node<impl Env>, key: &KeyName) -> NodeId {
    let answers = |replica: &NodeId| stalls::is_responsive(node, *replica);
    let rank = |replica: &NodeId| (node.is_far(*replica), impairment::missed_by(node, *replica));
    replicas(node, key).and_then(|replicas| replicas.iter().filter(answers).min_by_key(rank)).unwrap_or(node.me())
}

fn is_replica(node: &Node<impl Env>, key: &StorageKey) -> bool {
    node.partition(key.part()).is_some_and(|partition| partition.role.is_listed())
}

/// Whether this node is a replica of a key, and knows without its disk that the key is small.
pub(crate) fn is_small(node: &Node<impl Env>, key: &StorageKey) -> bool {
    is_replica(node, key) && large_requests::read_size(node, key, false).is_some_and(|it| it <= SMALL_BYTES_MAX)
}

/// Whether this node is a sound replica of a key, and no other node has just changed the key.
fn may_propose_here(node: &Node<impl Env>, key: &StorageKey) -> bool {
    let is_busy_elsewhere = |last: Arc<Accepted>| {
        let is_recent = || last.state.once.latest_ms() + BUSY_MS > node.latest_ms();
        last.ballot.node != node.me() && (last.state.votes.is_held() || is_recent())
    };
    let accepted = || node.with_record(key, |records, store| records.accepted(store, key));
    is_replica(node, key)
        && impairment::missed_by(node, node.me()) == 0
        && is_in_memory(node, key)
        && accepted().is_ok_and(|last| !last.is_some_and(is_busy_elsewhere))
}

/// Has this node's coordinator take a step at a key.
///
/// # Errors
/// The key has not decided.
pub(crate) async fn propose(node: &Node<impl Env>, proposal: Proposal) -> Result<KeyResponse, Failure> {
    let Proposal { key, id, change, micros_left } = proposal;
    node.serves()?;
    let (key, deadline) = (node.locate(key.bucket, &key.key), node.now().after(micros_left));
    let is_get = matches!(&change, Change::Vote(_, part) if part.is_get());
    let operation = match (id, change) {
        (_, Change::Identity) => {
            let read = coordinator::run_own(node, Request::linearizable_read(key.clone(), deadline));
            let mut state = read.await.map(Response::into_state)?;
            state.siblings = whole(node, &key, state.siblings, deadline).await?;
            return Ok(KeyResponse::found(state));
        }
        (Some(op), change) => Operation::Change { op, attempt: Attempt(0), change },
        (None, change) => Operation::Own(change),
    };
    let done =
        coordinator::run_own(node, Request { key: key.clone(), level: Level::Linearizable, deadline, operation })
            .await?
            .into_done();
    let mut response = KeyResponse::decided(done, is_get);
    if let Some(siblings) = response.siblings.take() {
        // The vote stands, with or without the values.
        response.siblings = whole(node, &key, siblings, deadline).await.ok();
    }
    Ok(response)
}

/// The keys of the cluster, as one node reaches them.
pub(crate) struct Cluster<'a, E: Env> {
    node: &'a Node<E>,
    /// The client's deadline. Without one, each step gets a time-out of its own.
    deadline: Option<Tick>,
    /// See [`Bulk::is_separable`].
    is_separable: bool,
}

impl<'a, E: Env> Cluster<'a, E> {
    pub(crate) fn own(node: &'a Node<E>) -> Self {
        Self { node, deadline: None, is_separable: false }
    }

    fn until(node: &'a Node<E>, deadline: Tick) -> Self {
        Self { deadline: Some(deadline), ..Self::own(node) }
    }

    fn deadline_of(&self, change: &Change) -> Tick {
        let node = self.node;
        let is_hurried = self.is_separable && matches!(change, Change::Vote(..));
        let within = || if is_hurried { node.stretched(SEPARABLE_VOTE_WITHIN) } else { node.agree_within() };
        self.deadline.unwrap_or_else(|| node.now().after(within()))
    }

    /// Forwards a step to a replica. The replica gets half of the time, so that this node can try the step afterwards.
    async fn forward(&self, replica: NodeId, proposal: Proposal) -> Result<KeyResponse, Failure> {
        struct Counted<'a>(&'a AtomicUsize);
        impl Drop for Counted<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let forwarded = &self.node.transactions.forwarded;
        let (before, _counted) = (forwarded.fetch_add(1, Ordering::Relaxed), Counted(forwarded));
        if before >= FORWARDED_MAX {
            return propose(self.node, proposal).await;
        }
        let within = proposal.micros_left / 2;
        let request = TaskRequest::Propose(Box::new(Proposal { micros_left: within - within / 8, ..proposal }));
        let call = self.node.env.ask(replica, request, within);
        let outcome = match stalls::forwarded(self.node, replica, Some(Tick(0)), call).await {
            Ok(TaskResponse::Proposed(response)) => return *response,
            Ok(TaskResponse::Refused(_)) | Err(NoAnswer::Unreachable | NoAnswer::Overloaded) => Outcome::NotApplied,
            Ok(_) | Err(NoAnswer::Broken | NoAnswer::TimedOut) => Outcome::Unknown,
        };
        Err(Failure { outcome, ..Failure::refused(Reason::TimedOut { needed: 1, answered: 0 }) })
    }
}

impl<E: Env> Registers for Cluster<'_, E> {
    fn options(&self) -> Options {
        self.node.options()
    }

    async fn change(&self, key: &KeyName, id: Option<OpId>, change: Change) -> Result<KeyResponse, Failure> {
        let (node, deadline) = (self.node, self.deadline_of(&change));
        let is_alone =
            matches!(&change, Change::Vote(transaction, _) if transaction.keys.count() == 1 && !transaction.is_bulk());
        let stored = &node.locate(key.bucket, &key.key);
        let begins_here = if is_alone { is_replica(node, stored) } else { may_propose_here(node, stored) };
        let mut replica = if begins_here { node.me() } else { first_replica(node, key) };
        let (mut was_sent, mut pause) = (false, RETRY_AFTER);
        loop {
            let micros_left = deadline.since(node.now());
            let proposal = Proposal { key: key.clone(), id, change: change.clone(), micros_left };
            let response = if replica == node.me() {
                propose(node, proposal).await
            } else {
                self.forward(replica, proposal).await
            };
            let failure = match response {
                Ok(response) => return Ok(KeyResponse { was_sent: response.was_sent || was_sent, ..response }),
                Err(failure) => failure,
            };
            was_sent |= failure.outcome == Outcome::Unknown;
            if id.is_some() && node.layout().is_retired(key.bucket) {
                // The key has forgotten all transactions, and never votes again.
                let decision = Decision::TooOld { horizon_ms: node.layout().last_horizon_ms() };
                return Ok(KeyResponse { decision, siblings: None, was_sent });
            }
            pause = if failure.reason == Reason::Overloaded { RETRY_AFTER_MAX.min(2 * pause) } else { RETRY_AFTER };
            let again = node.now().after(pause);
            let is_lost = replica == node.me() && out_of_reach(node, key).is_some();
            if !failure.reason.is_retryable() || again >= deadline || is_lost {
                return Err(Failure {
                    outcome: if was_sent { Outcome::Unknown } else { Outcome::NotApplied },
                    ..failure
                });
            }
            if failure.reason != Reason::Held {
                // A second proposer does not help an overloaded replica.
                let tries_here = replica != node.me() && failure.reason != Reason::Overloaded;
                replica = if tries_here { node.me() } else { first_replica(node, key) };
                node.env.sleep_until(again).await;
            }
        }
    }

    async fn known(&self, key: &KeyName) -> Result<Known, Failure> {
        let (key, deadline) = (self.node.locate(key.bucket, &key.key), self.deadline_of(&Change::Identity));
        let request = Request { key, level: Level::Quorum, deadline, operation: Operation::Read { seen: None } };
        let Response::Read(answer) = coordinator::run_own(self.node, request).await? else {
            unreachable!("a quorum read finds siblings")
        };
        Ok(answer.siblings.known().clone())
    }

    fn may_ask_many(&self, keys: &[KeyName]) -> bool {
        let node = self.node;
        let is_small = |name: &KeyName| is_small(node, &node.locate(name.bucket, &name.key));
        let are_small = || keys.len() <= MANY_KEYS_AT_ONCE && keys.iter().all(is_small);
        node.peers.has_far() || node.peers.round_trip_micros() > 0 || are_small()
    }

    fn is_full(&self, KeyName { bucket, key }: &KeyName) -> bool {
        let layout = self.node.layout();
        let (access, Some(bucket)) = (layout.access(), layout.bucket_in(*bucket)) else { return false };
        let usage = lock(&self.node.usage);
        let is_full = |payer: Payer, quota: &Quota| quota.takes(&payer, usage.of(&payer), (true, true)).is_err();
        // An administrator may write any key, so it does not count.
        let may_write = |user: &User| {
            !user.grants.contains(&Grant::EVERYTHING)
                && user.writable(&bucket.name).iter().any(|it| key.starts_with(it))
        };
        let mut writers = access.users.iter().filter(|(_, user)| may_write(user)).peekable();
        access.quotas.get(&bucket.name).is_some_and(|quota| is_full(Payer::Bucket(bucket.name.clone()), quota))
            || (writers.peek().is_some() && writers.all(|(name, user)| is_full(Payer::User(name.clone()), &user.quota)))
    }

    fn arbiter<'a>(&self, keys: &'a [KeyName]) -> Option<Arbiter<'a>> {
        // Replies carry layouts. If a replica voted after it had released a keyspace, this node knows why.
        let layout = self.node.placement.heard();
        let may_commit = !keys.iter().any(|key| layout.is_retired(key.bucket));
        let goes =
            |key: &KeyName| if may_commit { layout.is_closing(key.bucket) } else { layout.is_retired(key.bucket) };
        let key = keys.iter().find(|key| !goes(key))?;
        keys.iter().any(goes).then_some(Arbiter { key, may_commit })
    }

    fn finished(&self, transaction: &Transaction) {
        let (node, shared) = (self.node, &self.node.transactions);
        node.finished(&[transaction.id]);
        // Where one replica of a key coordinates transactions, the others probably do too.
        let mut proposers = BTreeSet::new();
        for key in transaction.keys.iter() {
            match replicas(node, &key).filter(|replicas| replicas.contains(node.me())) {
                Some(replicas) => proposers.extend(replicas.iter()),
                None => _ = proposers.insert(first_replica(node, &key)),
            }
        }
        for replica in proposers.into_iter().filter(|replica| *replica != node.me()) {
            let mut finished = shared.finished();
            let ids = finished.entry(replica).or_default();
            ids.extend((ids.len() < FINISHED_MAX).then_some(transaction.id));
            shared.has_finished.raise();
        }
    }
}
