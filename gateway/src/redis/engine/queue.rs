//! Group commit: transactions that share keys wait in one queue, and commit together.
//!
//! **Promise.** Each transaction is strictly serializable, and applied at most once.
//!
//! **Rules.**
//! - *Upon a transaction*: it joins a queue of its login that has one of its declared keys, or else begins a queue. But
//!   if its connection has an unanswered transaction, it joins that transaction's queue, so that a pipeline keeps its
//!   order.
//! - *An update*, which reads and writes a single key, shares its queue only with the updates of its key. Their commit
//!   is a compare-and-set.
//! - *A group* runs the first transactions of a queue, one after the other, in one [workspace](super::workspace).
//! - *Upon a first run that is refused, or has a conflict in a read or an update*: it may have read stale versions.
//!   Run again.
//! - *Upon a conflict*: nothing was applied. Take an [advisory lock](super::locks) on the group's keys, and run again.
//! - *Upon a refusal*: halve the group. So only a transaction that is refused by itself gets the error.
//! - *Upon a key that a long transaction holds*: nothing was applied. Run again.
//! - *Upon an unavailable key* in a [separable](is_separable) group: nothing was applied. Run the first transaction
//!   alone, so that only the transactions of that key fail.
//! - *Upon any other failure*: the whole group fails. It is not run again, because the outcome may be unknown.
//! - *After a commit*: wait briefly for the next transactions of the clients just answered. Otherwise the clients split
//!   into two groups, which commit in turn.
//! - A transaction whose caller has left before the commit is not applied.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use quorate_client::{ClientId, Level};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep};

use super::caller::{Caller, audited};
use super::locks::Lock;
use super::workspace::{KEYS_MAX, Name, Workspace};
use crate::Bug;
use crate::failure::Kind::{Overloaded, Unavailable};
use crate::redis::resp::{Answer, Error, Reply, SHUTTING_DOWN};

/// A group takes no further transaction once it reaches one of these limits: of transactions, keys, bytes or running
/// time.
const GROUP_MAX: usize = 256;
const GROUP_KEYS: usize = 96;
const GROUP_BYTES: usize = 1 << 20;
const GROUP_TIME: Duration = Duration::from_millis(200);

/// Updates run on the threads of the runtime.
const UPDATES_TIME: Duration = Duration::from_millis(2);

/// The longest wait between two groups. The wait is also at most a quarter of the time that the earlier group has
/// taken.
const GATHER_MAX: Duration = Duration::from_millis(10);

/// A group is given up only after this number of conflicts, however long they take, or after a failed snapshot.
pub(crate) const CONFLICTS_MIN: usize = 8;

/// More conflicts than this come from writers that use no gateway, and so take no lock.
const LOCKED_CONFLICTS_MAX: usize = 2;

/// The threads for groups without scripts, and for those with any.
const THREADS: [usize; 2] = [32, 16];

/// Locks over which the queues of updates are spread.
const UPDATE_SHARDS: usize = 32;

/// How long a transaction runs again after conflicts.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobKind {
    /// The job uses one key, and never blocks. With `has_fallback`, the job ends upon a conflict.
    Update {
        has_fallback: bool,
    },
    Commands,
    Script,
    /// The job has commands of a pipeline, which can also run one by one. So the job ends after a few conflicts.
    Pipeline,
}

impl JobKind {
    /// Whether a job ends once its group has had this many conflicts.
    fn gives_up_after(self, conflicts: usize) -> bool {
        self == Self::Update { has_fallback: true } || (self == Self::Pipeline && conflicts > LOCKED_CONFLICTS_MAX)
    }
}

/// A transaction, as a function. It may be called several times.
struct Job {
    caller: Arc<Caller>,
    kind: JobKind,
    run: Box<dyn Fn(&mut Workspace) -> Answer + Send + Sync>,
    /// The keys that the job declares, each with whether the job may read that key.
    names: Vec<(Name, bool)>,
}

struct Queued {
    /// See [`Caller::queue`].
    _queue: Arc<u64>,
    job: Arc<Job>,
    answer: oneshot::Sender<Answer>,
}

pub(crate) struct Queues {
    /// The queues of transactions. Any key may join two of them, so they have one lock.
    transactions: Mutex<State>,
    /// The queues of updates, by the hash of their key.
    updates: [Mutex<State>; UPDATE_SHARDS],
    hasher: foldhash::fast::RandomState,
    threads: [Semaphore; 2],
}

/// The [shard](Queues::state) of a queue, and the queue's number in that shard.
type QueueId = (Option<usize>, u64);

/// The route to a queue: a login, its bucket, whether the queue is for updates, and a key.
type Route = (ClientId, usize, bool, Name);

#[derive(Default)]
struct State {
    routes: HashMap<Route, u64>,
    /// The queues, each with the routes that lead to it. One task works on each queue.
    queues: HashMap<u64, (UnboundedSender<Queued>, Vec<Route>)>,
    last: u64,
}

impl Default for Queues {
    fn default() -> Self {
        let (transactions, updates, hasher) = Default::default();
        Self { transactions, updates, hasher, threads: THREADS.map(Semaphore::new) }
    }
}

impl Caller {
    /// Queues a transaction at once. If the future is dropped before the commit begins, nothing is applied.
    pub(crate) fn transact<F: Fn(&mut Workspace) -> Answer + Send + Sync + 'static>(
        self: &Arc<Self>,
        kind: JobKind,
        names: Vec<(Name, bool)>,
        run: F,
    ) -> impl Future<Output = Answer> + use<F> {
        let ((answer, answered), is_update) = (oneshot::channel(), matches!(kind, JobKind::Update { .. }));
        let shared = if self.is_direct() { &[] } else { &names[..] };
        let mut own = Vec::from_iter(shared.iter().map(|it| (self.client.id(), self.db, is_update, it.0.clone())));
        self.note_level(Level::Linearizable);
        let mut pipeline = (!is_update).then(|| self.queue.lock());
        let shard = is_update.then(|| self.gateway.queues.hasher.hash_one(names.first().map(|it| &it.0)) as usize);
        let State { routes, queues, last } = &mut *self.gateway.queues.state(shard).lock();
        let routed = || own.iter().find_map(|route| routes.get(route)).copied().map(Arc::new);
        let queue = pipeline.as_deref().and_then(Weak::upgrade).or_else(routed).unwrap_or_else(|| {
            *last += 1;
            let (sender, new) = unbounded_channel();
            queues.insert(*last, (sender, Vec::new()));
            tokio::spawn(self.gateway.pace.clone().run(Box::pin(work(Arc::clone(self), (shard, *last), new))));
            Arc::new(*last)
        });
        pipeline.iter_mut().for_each(|it| **it = Arc::downgrade(&queue));
        own.retain(|route| !routes.contains_key(route) && routes.insert(route.clone(), *queue).is_none());
        let (new, its_routes) = queues.get_mut(&queue).expect("a queue ends with its last transaction");
        its_routes.extend(own);
        let job = Arc::new(Job { caller: Arc::clone(self), kind, run: Box::new(run), names });
        let _node_may_have_stopped = new.send(Queued { _queue: queue, job, answer });
        async { answered.await.unwrap_or(Err(SHUTTING_DOWN)) }
    }
}

/// Waits for as many further transactions as were just answered, unless the queue has a single client.
async fn gather(new: &UnboundedReceiver<Queued>, answered: usize, at_most: Duration) {
    let (expected, begun) = (new.len() + answered, Instant::now());
    while expected > 1 && new.len() < expected && begun.elapsed() < at_most {
        sleep(GATHER_MAX / 100).await;
    }
}

impl Queues {
    /// The state for the updates whose key has this hash, or else that for all transactions.
    fn state(&self, shard: Option<usize>) -> &Mutex<State> {
        shard.map_or(&self.transactions, |hash| &self.updates[hash % UPDATE_SHARDS])
    }

    /// Adds the new transactions of a queue, and drops the routes that none needs. False if the queue has ended.
    fn refill(&self, (shard, id): QueueId, new: &mut UnboundedReceiver<Queued>, waiting: &mut Vec<Queued>) -> bool {
        let State { routes, queues, .. } = &mut *self.state(shard).lock();
        let (_, its_routes) = queues.get_mut(&id).expect("only its task removes a queue");
        waiting.extend(std::iter::from_fn(|| new.try_recv().ok()));
        waiting.retain(|it| !it.answer.is_closed());
        let needed: BTreeSet<_> = waiting.iter().flat_map(|it| &it.job.names).map(|(name, _)| name).collect();
        its_routes.extract_if(.., |(.., name)| !needed.contains(&*name)).for_each(|route| _ = routes.remove(&route));
        if waiting.is_empty() {
            queues.remove(&id);
        }
        !waiting.is_empty()
    }
}

/// The attempts at the head of a queue.
#[derive(Default)]
struct Attempts {
    runs: usize,
    lock: Option<Lock>,
    conflicts: usize,
    first_conflict: Option<Instant>,
    /// Whether the last run, of a single job, has failed to read its keys. A snapshot retries until its own deadline.
    is_unread: bool,
    /// The keys of the last run, and whether it has written.
    used: Vec<Name>,
    has_written: bool,
    /// The prefixes that any run has listed.
    listed: BTreeSet<Name>,
    held_since: Option<Instant>,
}

/// Works until the queue is empty.
async fn work(caller: Arc<Caller>, id: QueueId, mut new: UnboundedReceiver<Queued>) {
    let is_update = id.0.is_some();
    let (mut waiting, mut size, mut attempts) = (Vec::new(), GROUP_MAX, Attempts::default());
    let (queues, retry) = (&caller.gateway.queues, |cause| caller.gateway.node.redis_metrics().retry(cause));
    while queues.refill(id, &mut new, &mut waiting) {
        if attempts.take_turn(&caller, group(&waiting, size)).await && !queues.refill(id, &mut new, &mut waiting) {
            return;
        }
        let begun = Instant::now();
        let (count, result) = attempts.run(&caller, group(&waiting, size)).await;
        let answers = match result {
            Ok(answers) => answers,
            Err(Error::Contended) if attempts.runs == 1 && (is_update || !attempts.has_written) => {
                retry("stale");
                continue;
            }
            Err(Error::Contended) if attempts.may_retry(caller.bucket.stretched(RETRY_TIMEOUT)) => {
                retry("conflict");
                let others = waiting.extract_if(.., |it| it.job.kind.gives_up_after(attempts.conflicts));
                others.for_each(|it| _ = it.answer.send(Err(Error::Contended)));
                if attempts.conflicts > LOCKED_CONFLICTS_MAX {
                    size = count.div_ceil(2);
                    sleep(begun.elapsed().mul_f64(rand::random()).min(RETRY_TIMEOUT / 20)).await;
                }
                continue;
            }
            Err(Error::Contended) => vec![Err(Error::Contended); count],
            Err(stopped @ Error::Stopped(_)) => {
                waiting[..count].rotate_right(1);
                vec![Err(stopped)]
            }
            Err(error) if error.is_refusal() && (attempts.runs == 1 || count > 1) => {
                retry("refused");
                size = if attempts.runs == 1 { size } else { count / 2 };
                continue;
            }
            Err(error) if caller.waits_for_holder(&error, &mut attempts.held_since) => continue,
            Err(error) if error.kind() == Unavailable && count > 1 && is_separable(&waiting[..count]) => {
                (attempts, size) = (Attempts::default(), 1);
                continue;
            }
            Err(error) if error.is_unknown() && caller.gateway.has(Bug::UnknownRunsAgain) => continue,
            Err(error) => vec![Err(error); count],
        };
        (attempts, size) = (Attempts::default(), GROUP_MAX.min(size + 1 + size / 4));
        let answered = answers.len();
        if answered > 1 {
            count_shared(&caller, &waiting[..answered]);
        }
        waiting.drain(..answered).map(|it| it.answer).zip(answers).for_each(|(to, answer)| _ = to.send(answer));
        if waiting.is_empty() && !is_update {
            gather(&new, answered, GATHER_MAX.min(begun.elapsed() / 4)).await;
        }
    }
}

/// Counts for `quorate top` how many transactions of a group have declared each key.
fn count_shared(caller: &Caller, group: &[Queued]) {
    let mut names = Vec::from_iter(group.iter().flat_map(|it| &it.job.names).map(|(name, _)| name));
    names.sort_unstable();
    names.chunk_by(PartialEq::eq).for_each(|same| caller.gateway.count_shared(same[0].0, &same[0].1, same.len()));
}

/// The transactions that run next.
fn group(waiting: &[Queued], size: usize) -> &[Queued] {
    let mut names = BTreeSet::new();
    let fitting = waiting.iter().take(size).take_while(|&it| {
        names.extend(it.job.names.iter().map(|(name, _)| name));
        names.len() <= GROUP_KEYS
    });
    &waiting[..fitting.count().max(1)]
}

/// Whether a group joins commands that need not fail together: those of a pipeline, or transactions without a common
/// key.
fn is_separable(group: &[Queued]) -> bool {
    let is_common = |(name, _): &(Name, bool)| group.iter().all(|it| it.job.names.iter().any(|(its, _)| its == name));
    group.iter().any(|it| it.job.kind == JobKind::Pipeline)
        || (group.len() > 1 && !group[0].job.names.iter().any(is_common))
}

impl Attempts {
    fn may_retry(&mut self, timeout: Duration) -> bool {
        self.conflicts += 1;
        let has_time = self.first_conflict.get_or_insert_with(Instant::now).elapsed() < timeout;
        has_time || (self.conflicts < CONFLICTS_MIN && !self.is_unread)
    }

    /// Locks the keys of a group if they are contended. Returns whether the keys were locked.
    async fn take_turn(&mut self, caller @ Caller { gateway, .. }: &Caller, group: &[Queued]) -> bool {
        if caller.is_direct() || (self.conflicts == 0 && !gateway.locks.may_have_any()) {
            return false;
        }
        let names: BTreeSet<_> =
            group.iter().flat_map(|it| &it.job.names).map(|(name, _)| name).chain(&self.used).collect();
        let keys = caller.lock_targets(names.into_iter().map(|(db, key)| (*db, key)), &self.listed);
        let is_contended = self.conflicts > 0 || gateway.locks.has(&keys);
        if is_contended {
            Box::pin(self.lock.get_or_insert_with(|| Lock::new(gateway)).take(&keys)).await;
        }
        is_contended
    }

    /// Runs the first transactions of a group, at least one, and commits them. Also returns how many it has run.
    async fn run(&mut self, caller: &Arc<Caller>, group: &[Queued]) -> (usize, Result<Vec<Answer>, Error>) {
        self.runs += 1;
        let jobs: Vec<_> = group.iter().map(|it| Arc::clone(&it.job)).collect();
        let executed = self.execute(caller, jobs).await;
        self.is_unread = executed.is_err() && group.len() == 1;
        let (mut space, answers) = match executed {
            Ok(executed) => executed,
            Err(error) => return (group.len(), Err(error)),
        };
        (self.used, self.has_written) = (space.names().cloned().collect(), space.has_written());
        space.is_separable = is_separable(&group[..answers.len()]);
        // An endless script must not hold up a whole bucket.
        if !matches!(space.check().err(), Some(Error::Stopped(_))) {
            self.listed.extend(space.listed());
        }
        let committed = match space.check().err() {
            // A stale version may have led a script beyond its limits.
            Some(Error::Stopped(why)) if self.runs == 1 && *why != Error::Killed => {
                space.validate().await.and(Err(Error::Stopped(why)))
            }
            // The keys that were read ahead for the whole group may have taken the memory.
            Some(error @ Error::Gateway(Overloaded, _)) => return (group.len(), Err(error)),
            Some(error) => Err(error),
            None if group[..answers.len()].iter().any(|it| it.answer.is_closed()) => Err(Error::Contended),
            None if space.acts.is_empty() => space.commit().await,
            None => Box::pin(audited(std::mem::take(&mut space.acts).into_values().collect(), space.commit())).await,
        };
        (answers.len(), committed.map(|()| answers))
    }

    async fn execute(&self, caller: &Arc<Caller>, jobs: Vec<Arc<Job>>) -> Result<(Workspace, Vec<Answer>), Error> {
        let read: BTreeSet<_> = jobs
            .iter()
            .flat_map(|job| &job.names)
            .filter_map(|(name, reads)| reads.then_some(name))
            .chain(&self.used)
            .cloned()
            .collect();
        let (mut space, read) = (Workspace::default(), read.into_iter().take(KEYS_MAX).collect());
        space.begin(caller);
        space.reads_locally = self.runs == 1 && !caller.is_direct();
        if self.conflicts > 1 && !self.has_written {
            Box::pin(space.read_snapshot(read)).await?;
        } else {
            space.read_ahead(read).await?;
        }
        if let JobKind::Update { .. } = jobs[0].kind {
            return Ok(run_all(space, &jobs, UPDATES_TIME));
        }
        let threads = &caller.gateway.queues.threads[usize::from(jobs.iter().any(|job| job.kind == JobKind::Script))];
        let _thread = threads.acquire().await;
        let (done, executed) = oneshot::channel();
        let run = move || drop(done.send(run_all(space, &jobs, GROUP_TIME)));
        caller.gateway.harness.threads.run(Box::new(run)).await;
        executed.await.or(Err(Error::invalid("the node could not run the transaction; not applied")))
    }
}

fn run_all(mut space: Workspace, jobs: &[Arc<Job>], time_max: Duration) -> (Workspace, Vec<Answer>) {
    space.now_ms = jobs[0].caller.gateway.node.now_ms();
    let (begun, mut answers) = (Instant::now(), Vec::new());
    for job in jobs {
        space.begin(&job.caller);
        let answer = space.checked(&job.run);
        let held = space.hold(answer.as_ref().map_or(0, Reply::bytes));
        answers.push(answer);
        let is_full = space.names().len() > GROUP_KEYS || space.bytes() > GROUP_BYTES;
        if held.and(space.check()).is_err() || is_full || begun.elapsed() > time_max {
            break;
        }
    }
    (space, answers)
}
