//! A trial: the run of one level or mode in a comparison. It loads the keys, runs the workload under the faults, heals
//! them, reads the keys once more, and writes the history.
//!
//! The steps are the same for every store.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_checker::Limits;
use quorate_checker::measure::report::{Fault, Window};
use quorate_checker::measure::{LevelName, Site, Subject};
use quorate_protocol::Access;
use quorate_protocol::version::hlc::AHEAD_MS_MAX;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::error::CompareError;
use super::meters::{Counted, LOOK_EVERY, Meters};
use super::note::{Header, Note, history};
use super::plan::Plan;
use super::progress::{Phase, Progress};
use super::schedule::{FaultKind, Planned};
use super::stage::Made;
use crate::arrivals::{Arrivals, Times, Turns};
use crate::history::nanos;
use crate::workload::{KeyNumber, Operation};

/// The pause between the last write of the loading and the window. The loaded keys have reached every replica by then.
const CALM_BEFORE: Duration = Duration::from_millis(300);
/// Operations that were due and could not begin within this time after the window never do.
const LATE_MAX: Duration = Duration::from_secs(10);
/// The time after its start in which a replica cannot tell that it knows all attempts of a new write: the allowance for
/// clocks, and as much again for delays.
const FORGETFUL_AFTER_START: Duration = Duration::from_millis(2 * AHEAD_MS_MAX);
/// A key that cannot be read at the end is tried so often.
const LAST_READS_MAX: usize = 5;
/// After this many keys that cannot be read at the end, the other keys are not tried.
const UNREAD_MAX: usize = 5;
/// The most search states per key, for checks of what a level does not promise. This is fewer than `quorate check`
/// allows, because at weak levels many keys would use up the whole limit.
const SEARCH_STATES_MAX: u64 = 200_000;

/// A store that is ready for work at one level.
pub(super) trait Testbed {
    type Actor: Actor;

    fn about(&self, plan: &Plan) -> About;
    /// A client beside a node, in turn.
    fn worker(&self, plan: &Plan, process: u16) -> Self::Actor;
    /// The client that loads the keys and does the last reads.
    fn loader(&self, plan: &Plan) -> Self::Actor;
    /// The store's own counters, if it has any.
    fn meters(&self) -> Option<Meters>;
    /// Injects and heals the faults at their times after `begin`.
    async fn play(&mut self, schedule: &[Planned], begin: Instant) -> Vec<Made>;
    /// Ends a trial that was asked to stop. Our own processes are ended, and their faults end with them. Faults on the
    /// processes of others are healed.
    async fn stopped(&mut self) -> CompareError;
    /// Heals all faults, and waits until the nodes have caught up. Returns what prevented that, such as a node that
    /// ended by itself; the history is checked all the same.
    async fn mend(&mut self) -> Option<String>;
}

/// A client that notes each operation, whatever its outcome. A key is an index into [`About::keys`].
pub(super) trait Actor: Send + 'static {
    /// Reads a key. Returns whether the read was answered.
    fn get(&mut self, key: usize, due: Option<Instant>) -> impl Future<Output = bool> + Send;
    /// Writes a new value blindly.
    fn set(&mut self, key: usize, due: Option<Instant>) -> impl Future<Output = Result<(), CompareError>> + Send;
    /// Reads a key, and replaces the values that were read.
    fn update(&mut self, key: usize, due: Instant) -> impl Future<Output = ()> + Send;
    /// Notes a read or write as refused, without sending it.
    fn give_up(&mut self, access: Access, key: usize, due: Instant);
    fn into_notes(self) -> Vec<Note>;
}

/// The description of a testbed in the history and the report.
pub(super) struct About {
    pub(super) level: LevelName,
    pub(super) cluster: String,
    pub(super) replicas: u8,
    pub(super) regions: Vec<Site>,
    pub(super) keys: Arc<[String]>,
    /// Whether a lost write breaks the testbed's promise.
    pub(super) is_durable: bool,
    /// Whether nodes may restart, or keys move, outside the schedule.
    pub(super) has_unplanned_changes: bool,
    pub(super) cluster_version: Option<u64>,
}

/// Runs one trial and writes its history to `file`. Returns the facts that the checker needs beside the history.
pub(super) async fn run(
    mut testbed: impl Testbed,
    plan: &Plan,
    file: &Path,
    progress: &Arc<Progress>,
    stop: &CancellationToken,
) -> Result<Subject, CompareError> {
    match stop.run_until_cancelled(record(&mut testbed, plan, file, progress)).await {
        Some(done) => done,
        None => {
            progress.enter(Phase::Mending);
            Err(testbed.stopped().await)
        }
    }
}

async fn record(
    testbed: &mut impl Testbed,
    plan: &Plan,
    file: &Path,
    progress: &Arc<Progress>,
) -> Result<Subject, CompareError> {
    let zero = Instant::now();
    let About { level, cluster, replicas, regions, keys, is_durable, has_unplanned_changes, cluster_version } =
        testbed.about(plan);
    progress.enter(Phase::Loading);
    let (mut loader, loaded) = (testbed.loader(plan), 0..usize::try_from(plan.keys).expect("keys are few"));
    for key in loaded.clone() {
        loader.set(key, None).await?;
    }
    sleep(CALM_BEFORE).await;
    let worked = work(testbed, plan, progress).await;
    progress.enter(Phase::Mending);
    let left_undone = testbed.mend().await;
    let quiet = left_undone.is_none().then(|| nanos(zero.elapsed()));
    let run = zero..Instant::now();
    let forgetful = if has_unplanned_changes { vec![run] } else { worked.forgetful(plan, run) };
    let troubles = plan
        .schedule
        .iter()
        .zip(&worked.made)
        .filter_map(|(planned, made)| Some(format!("{planned}: {}", made.trouble.as_ref()?)));
    let flaws = worked.flaws.into_iter().chain(troubles).chain(left_undone).collect::<Vec<_>>();
    progress.enter(Phase::Reading);
    let unread = read_all(&mut loader, loaded.chain(worked.notes.iter().map(|note| note.key)).collect()).await;
    let unread = (unread > 0).then(|| format!("{unread} keys could not be read after all was mended"));
    let header = Header {
        seed: plan.seed,
        levels: vec![level.to_string()],
        faults: plan.schedule.iter().map(ToString::to_string).collect(),
        cluster,
        replicas,
        quiet: quiet.filter(|_| is_durable),
        settled: quiet.filter(|_| !is_durable),
        updates: "said",
        repeated: Vec::new(),
        forgotten_retries: Vec::new(),
        cluster_version,
    };
    let notes: Vec<Note> = worked.notes.into_iter().chain(loader.into_notes()).collect();
    let text = history(notes, &keys, zero, &forgetful, header);
    std::fs::write(file, text).map_err(|source| CompareError::Write { path: PathBuf::from(file), source })?;
    Ok(Subject {
        level,
        window: Window { begin_ns: nanos(worked.begin - zero), end_ns: nanos(worked.begin + plan.window - zero) },
        replicas,
        faults: plan.schedule.iter().zip(worked.made).map(|(planned, made)| fault(planned, made, zero)).collect(),
        regions,
        delays: worked.counted.delays(plan.seed),
        seed: plan.seed,
        messages: worked.counted.messages,
        fsyncs: worked.counted.fsyncs,
        // A run shows nothing if less than a tenth of its operations were answered.
        ok_min: (worked.due / 10).max(1),
        invalid: flaws.into_iter().chain(unread).collect(),
        limits: Limits { states: SEARCH_STATES_MAX, ..Limits::default() },
    })
}

/// The record of the work that was done in the measured window.
struct Worked {
    begin: Instant,
    notes: Vec<Note>,
    made: Vec<Made>,
    counted: Counted,
    due: u64,
    flaws: Vec<String>,
}

impl Worked {
    /// Returns the times of a run at which replicas may not know the earlier attempts of a retry: around each start of
    /// a node, and once a clock was wrong, since replicas compare the age of an operation with their own age.
    fn forgetful(&self, plan: &Plan, run: Range<Instant>) -> Vec<Range<Instant>> {
        let faults = plan.schedule.iter().zip(&self.made).filter_map(|(planned, made)| match planned.kind() {
            FaultKind::Kill => Some(self.begin + planned.until..made.end.unwrap_or(run.end) + FORGETFUL_AFTER_START),
            FaultKind::Skew => Some(self.begin + planned.from..run.end),
            _ => None,
        });
        faults.chain(Some(run.start..run.start + FORGETFUL_AFTER_START)).collect()
    }
}

/// Lets all clients work while the faults are made and counters are read.
async fn work(testbed: &mut impl Testbed, plan: &Plan, progress: &Arc<Progress>) -> Worked {
    let mut meters = testbed.meters();
    if let Some(meters) = &mut meters {
        meters.begin().await;
    }
    let times = Times::draw(plan.window, plan.rate, plan.seed);
    let begin = Instant::now();
    let (end, until) = (begin + plan.window, begin + plan.window + LATE_MAX);
    progress.enter(Phase::Running(begin));
    let arrivals = Arrivals::start(begin, times, plan.clients);
    let due = arrivals.total();
    let late_max = if plan.drops_late { plan.deadline } else { Duration::MAX };
    let mut tasks = JoinSet::new();
    for (process, turns) in (0..plan.clients).zip(arrivals.turns()) {
        let operations = plan.operations(process);
        let worker = testbed.worker(plan, process);
        let progress = Arc::clone(progress);
        tasks.spawn(async move { take_turns(worker, turns, operations, until, late_max, &progress).await });
    }
    let metered = async {
        let Some(mut meters) = meters else { return Counted::default() };
        while let Some(left) = end.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            sleep(left.min(LOOK_EVERY)).await;
            meters.look().await;
        }
        meters.counted()
    };
    let (made, notes, counted) = tokio::join!(testbed.play(&plan.schedule, begin), tasks.join_all(), metered);
    sleep_until(end.into()).await;
    let never = due.saturating_sub(progress.operations());
    let flaws = (never > due / 100)
        .then(|| format!("the cluster was slower than the rate: {never} of {due} operations never began"));
    Worked {
        begin,
        notes: notes.into_iter().flatten().collect(),
        made,
        counted,
        due,
        flaws: flaws.into_iter().collect(),
    }
}

/// Does the next of `operations` each time one is due. Begins none after `until`, nor one later than `late_max`.
async fn take_turns(
    mut actor: impl Actor,
    mut turns: Turns,
    mut operations: impl Iterator<Item = (Operation, KeyNumber)>,
    until: Instant,
    late_max: Duration,
    progress: &Progress,
) -> Vec<Note> {
    while let Some(due) = turns.next().await {
        let (operation, KeyNumber(key)) = operations.next().expect("operations are endless");
        if Instant::now() >= until {
            break;
        }
        let key = usize::try_from(key).expect("keys are few");
        let is_late = due.elapsed() > late_max;
        match operation {
            Operation::Put if is_late => actor.give_up(Access::Write, key, due),
            _ if is_late => actor.give_up(Access::Read, key, due),
            Operation::Get => _ = actor.get(key, Some(due)).await,
            Operation::Put => drop(actor.set(key, Some(due)).await),
            Operation::Cas => actor.update(key, due).await,
            Operation::Modify => {
                _ = actor.get(key, Some(due)).await;
                drop(actor.set(key, None).await);
            }
        }
        progress.count();
    }
    actor.into_notes()
}

/// Reads these keys for the last time. Returns how many were not read.
async fn read_all(reader: &mut impl Actor, keys: BTreeSet<usize>) -> usize {
    let mut unread = 0;
    for key in keys {
        let mut is_read = false;
        for _ in 0..LAST_READS_MAX {
            is_read = is_read || (unread < UNREAD_MAX && reader.get(key, None).await);
        }
        unread += usize::from(!is_read);
    }
    unread
}

fn fault(planned: &Planned, made: Made, zero: Instant) -> Fault {
    let Made { begin, end, took_effect, effect, .. } = made;
    let [begin_ns, end_ns] = [begin, end].map(|at| at.map(|at| nanos(at - zero)));
    let (kind, target) = (planned.kind().to_string(), planned.target.to_string());
    Fault { kind, target, begin_ns, end_ns, took_effect, effect }
}
