//! The keys, those who work on them, and the rules that hold in every state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::transaction::commit::KeyResponse;
use quorate_protocol::paxos::operation::{Decision, Operation};
use quorate_protocol::paxos::state::Authorship;
use quorate_protocol::paxos::{Ballot, Change, Confirmed, Function, PaxosState};
use quorate_protocol::transaction::log::LogChange;
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Attempt, Awkward, Defect, OpId, Options, Tick};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::task::{Job, Step, Told, commit, id, name, number_of, replay};

/// What has happened when the exploration begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Before {
    /// A transaction has the vote of its key at a place; and that key has heard of its commit.
    Vote(usize, usize),
    Commit(usize, usize),
    /// So many entries are in the log.
    Push(u8),
}

/// What is explored.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// The keys of each, and whether it adds one to them or only reads them.
    pub(crate) transactions: &'static [&'static [(u8, bool)]],
    pub(crate) before: &'static [Before],
    pub(crate) jobs: &'static [Job],
    /// How often a key may forget its table of operations.
    pub(crate) forgets: u8,
    pub(crate) defect: Option<Defect>,
    /// Whether they are bulk transactions.
    pub(crate) is_bulk: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Task {
    /// The jobs that had been answered when it began, as bits. None before that.
    after: Option<u8>,
    /// Dropped once it has no step left.
    answers: BTreeMap<usize, KeyResponse>,
    /// The task's steps that are under way, and whether the task waits for each.
    open: BTreeMap<usize, (Step, bool)>,
    /// How many it has made.
    made: usize,
    told: Option<Told>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct World {
    keys: BTreeMap<KeyName, Arc<PaxosState>>,
    tasks: Vec<Arc<Task>>,
    finished: BTreeSet<OpId>,
    forgotten: u8,
    /// The transactions whose outcome some key has heard, each with whether it is committed. `changes` counts how often
    /// each transaction has changed each key.
    ended: BTreeSet<(OpId, bool)>,
    changes: BTreeMap<(OpId, KeyName), u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Begin(usize),
    Arrive(usize, usize),
    Forget(KeyName),
}

impl Scenario {
    pub(crate) fn options(&self) -> Options {
        let awkward = Awkward { short_chunks: true, ..Awkward::default() };
        Options { defect: self.defect, awkward, ..Options::default() }
    }

    /// None if the step has to wait.
    fn arrive(&self, world: &mut World, (key, op, change): &Step) -> Option<KeyResponse> {
        let mut confirmed = Confirmed::default();
        world.finished.iter().for_each(|id| confirmed.finish(*id));
        let author = Authorship { ballot: Ballot { counter: 1, ..Ballot::ZERO }, hlc: Hlc::at_ms(1), op: None };
        let state = world.keys.get(key).cloned().unwrap_or_default();
        let operation = Operation { change: change.clone(), op: *op, tainted: false, deadline: Tick(0) };
        let (next, decision) = operation.alone(&state, author, &confirmed, self.options())?;
        if *change == Change::Identity {
            return Some(KeyResponse::found(next));
        }
        if let Some(id) = op.filter(|_| matches!(change, Change::Outcome { .. }) && state.votes != next.votes) {
            let was_held = state.votes.iter().any(|vote| vote.transaction.id == id && vote.holds());
            world.ended.extend(was_held.then_some((id, matches!(decision, Decision::Applied { .. }))));
            *world.changes.entry((id, key.clone())).or_default() += u8::from(next.seq > state.seq);
        }
        let is_get = matches!((change, &decision), (Change::Vote(_, part), Decision::Voted { .. }) if part.is_get());
        let said = KeyResponse { decision, siblings: is_get.then(|| next.siblings.clone()), was_sent: false };
        world.keys.insert(key.clone(), Arc::new(next));
        Some(said)
    }

    fn go_on(&self, world: &mut World, place: usize) {
        let task = Arc::make_mut(&mut world.tasks[place]);
        let progress = replay(self, place, &task.answers);
        task.open
            .extend(progress.steps.iter().cloned().enumerate().skip(task.made).map(|(at, step)| (at, (step, true))));
        task.open.iter_mut().for_each(|(at, (_, is_awaited))| *is_awaited = progress.awaited.contains(at));
        (task.made, task.told) = (progress.steps.len(), progress.told);
        if progress.awaited.is_empty() {
            (task.answers, task.made) = (BTreeMap::new(), 0);
        }
        world.finished.extend(progress.finished);
    }

    /// The transaction that a job is told about.
    fn transaction_of(&self, place: usize) -> Option<usize> {
        match self.jobs[place] {
            Job::Commit(which) | Job::Retry(which) | Job::Ask(which) => Some(which),
            Job::Reread { which, .. } | Job::Gets { which, .. } => Some(which),
            _ => None,
        }
    }

    /// What anybody has heard of a transaction.
    fn outcomes(&self, world: &World, which: usize) -> BTreeSet<bool> {
        let told = (0..self.jobs.len()).filter(|place| self.transaction_of(*place) == Some(which));
        let told = told
            .filter_map(|place| if let Some(Told::Outcome(it)) = world.tasks[place].told { Some(it) } else { None });
        told.chain(world.ended.iter().filter(|(of, _)| *of == id(which)).map(|(_, it)| *it)).collect()
    }

    fn is_all_or_none(&self, world: &World) -> bool {
        (0..self.transactions.len()).all(|which| self.outcomes(world, which).len() <= 1)
            && world.changes.values().all(|count| *count <= 1)
    }

    /// Some order of the transactions that are committed and the jobs that were told numbers explains these.
    fn has_one_order(&self, world: &World) -> bool {
        let committed = (0..self.transactions.len()).filter(|which| self.outcomes(world, *which).contains(&true));
        let told = (0..self.jobs.len()).filter(|place| matches!(world.tasks[*place].told, Some(Told::Numbers(_))));
        self.search(world, &committed.map(Err).chain(told.map(Ok)).collect::<Vec<_>>(), [0; 3])
    }

    /// What is `left` are jobs, and as `Err` transactions.
    fn search(&self, world: &World, left: &[Result<usize, usize>], numbers: [i64; 3]) -> bool {
        let must_wait = |place: usize| {
            let after = world.tasks[place].after.unwrap_or(0);
            let is_earlier = |other: usize| after >> other & 1 == 1;
            let tells = |other: usize, which| {
                self.transaction_of(other) == Some(which) && world.tasks[other].told == Some(Told::Outcome(true))
            };
            left.iter().any(|other| match *other {
                Ok(other) => is_earlier(other),
                Err(which) => (0..self.jobs.len()).any(|other| is_earlier(other) && tells(other, which)),
            })
        };
        let can_be_next = |next: &Result<usize, usize>| {
            let mut numbers = numbers;
            let fits = match *next {
                Ok(place) => {
                    !must_wait(place)
                        && world.tasks[place].told == Some(Told::Numbers(self.answer(place, &mut numbers)))
                }
                Err(which) => self.transactions[which].iter().all(|(key, writes)| {
                    numbers[usize::from(*key)] += i64::from(*writes);
                    *writes || numbers[usize::from(*key)] == 0
                }),
            };
            fits && self.search(
                world,
                &left.iter().filter(|other| *other != next).copied().collect::<Vec<_>>(),
                numbers,
            )
        };
        // A key that is held may not have the outcome yet.
        let is_seen = |(key, state): (&KeyName, &Arc<PaxosState>)| {
            state.votes.is_held() || number_of(&state.siblings) == numbers[usize::from(key.key[0])]
        };
        if left.is_empty() {
            self.transactions.is_empty() || world.keys.iter().all(is_seen)
        } else {
            left.iter().any(can_be_next)
        }
    }

    fn answer(&self, place: usize, numbers: &mut [i64; 3]) -> Vec<i64> {
        match self.jobs[place] {
            Job::Get(key) => vec![numbers[usize::from(key)]],
            Job::Increment(key) => {
                numbers[usize::from(key)] += 1;
                vec![numbers[usize::from(key)]]
            }
            _ => numbers[..2].to_vec(),
        }
    }

    fn has_no_gap(&self, world: &World) -> bool {
        let trimmed = self.jobs.iter().zip(&world.tasks).filter(|(_, task)| task.after.is_some());
        let trimmed =
            trimmed.filter_map(|(job, _)| if let Job::Trim(before) = job { Some(*before) } else { None }).max();
        self.jobs.iter().zip(&world.tasks).all(|(job, task)| match (job, &task.told) {
            (Job::Read(from), Some(Told::Page(entries))) => {
                let may_be_early = self.jobs.iter().any(|job| matches!(job, Job::Push(..)));
                (may_be_early || !entries.is_empty())
                    && (*from..).zip(entries).all(|(position, entry)| u64::from(entry[0]) == position)
            }
            (_, Some(Told::Trimmed(first))) => Some(*first) <= trimmed,
            (_, told) => *told != Some(Told::Gap),
        })
    }
}

impl Model for Scenario {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let mut world = World { tasks: vec![Arc::default(); self.jobs.len()], ..World::default() };
        for before in self.before {
            let step = match *before {
                Before::Vote(which, at) | Before::Commit(which, at) => {
                    let sent = commit(self, which, Attempt(0));
                    let vote = Change::Vote(Arc::clone(&sent.transaction), sent.parts[at].clone());
                    let change =
                        if matches!(before, Before::Vote(..)) { vote } else { Change::Outcome { is_committed: true } };
                    (sent.transaction.keys.to_vec()[at].clone(), Some(id(which)), change)
                }
                Before::Push(count) => {
                    let push = LogChange::Push((0..count).map(|entry| Bytes::from(vec![entry])).collect());
                    (name(0), Some(id(0)), Change::Modify(Function::Log(push)))
                }
            };
            self.arrive(&mut world, &step).expect("nothing is in its way");
        }
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        for (place, task) in world.tasks.iter().enumerate() {
            // Only who has met a yes settles.
            let has_voted =
                |which| world.keys.values().any(|key| key.votes.iter().any(|vote| vote.transaction.id == id(which)));
            let may_begin = if let Job::Settle(which) | Job::SettleAt(which, _) = self.jobs[place] {
                has_voted(which)
            } else {
                true
            };
            actions.extend((task.after.is_none() && may_begin).then_some(Action::Begin(place)));
            actions.extend(task.open.keys().map(|step| Action::Arrive(place, *step)));
        }
        actions.extend(world.keys.keys().filter(|_| world.forgotten < self.forgets).cloned().map(Action::Forget));
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Begin(place) => {
                let answered =
                    (0..).zip(&world.tasks).map(|(other, task)| u8::from(task.told.is_some()) << other).sum();
                let is_ordered = matches!(self.jobs[place], Job::Get(_) | Job::Increment(_) | Job::Snapshot);
                Arc::make_mut(&mut world.tasks[place]).after = Some(if is_ordered { answered } else { 0 });
                self.go_on(&mut world, place);
            }
            Action::Arrive(place, at) => {
                let (step, is_awaited) = Arc::make_mut(&mut world.tasks[place]).open.remove(&at)?;
                let said = self.arrive(&mut world, &step)?;
                if is_awaited {
                    Arc::make_mut(&mut world.tasks[place]).answers.insert(at, said);
                    self.go_on(&mut world, place);
                }
            }
            Action::Forget(key) => {
                let once = &mut Arc::make_mut(world.keys.get_mut(&key)?).once;
                (once.make_room(u64::MAX, &Confirmed::default(), self.options()).forgotten > 0).then_some(())?;
                world.forgotten += 1;
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("all or none", Self::is_all_or_none),
            Property::always("one order", |scenario: &Self, world| {
                !scenario.is_all_or_none(world) || scenario.has_one_order(world)
            }),
            Property::always("no gap", Self::has_no_gap),
        ]
    }
}

/// The rule that is broken, if one is, and the number of states.
pub(crate) fn explore(scenario: &Scenario) -> (Option<&'static str>, usize) {
    let checker = scenario.clone().checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let broken = checker.discoveries().into_iter().min_by_key(|(rule, _)| *rule);
    let rule = broken.map(|(rule, path)| {
        eprintln!("{rule} is broken by {:?}", path.into_actions());
        rule
    });
    (rule, checker.unique_state_count())
}
