//! Polls the [tasks](quorate_node::task) of a simulated node.
//!
//! **Promise.** Tasks run in the order in which they were woken, after the event that woke them, and take no time. They
//! die with their process.
//!
//! The world owns its nodes. The world lends a node to that node's tasks for as long as the tasks are polled.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use quorate_anti_entropy::{HandoffOptions, HintLimits};
use quorate_node::admission::large_requests::AdmissionQueue;
use quorate_node::coordinator::operation::OperationId;
use quorate_node::membership::placement::Overrides;
use quorate_node::replica::undecided::FINISH_MICROS;
use quorate_node::{Boot, Settings, Timing, coordinator};
use quorate_protocol::api::bucket::Counts;
use quorate_protocol::machine::Input;
use quorate_protocol::membership::register;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{BucketProperties, ProtocolVersion, Tick};
use quorate_ring::NodeId;

use super::{Action, Env, HEARTBEAT_MICROS, Node};
use crate::message::Key;
use crate::options::{Options, Traffic};
use crate::random::Random;

/// The node that a simulated process runs.
pub(crate) type SimNode = quorate_node::Node<Handle>;

/// The bytes of memory for requests: more than any run needs.
const REQUEST_MEMORY: usize = 1 << 30;

/// The environment and the disk of a node. Both work on the simulated machine, while the world lends it to the node's
/// tasks.
#[derive(Clone)]
pub(crate) struct Handle {
    pub(super) options: Rc<Options>,
    /// The current time. It is kept apart from the machine, because the replica reads the clock while it works on a
    /// record.
    pub(super) now: Rc<Cell<Tick>>,
    lent: Rc<RefCell<Option<Lent>>>,
}

/// A node and its [`Env`].
struct Lent {
    node: Box<Node>,
    run: Tick,
    random: Random,
    actions: Vec<Action>,
}

impl Handle {
    /// The clock of the run, which no node can read.
    pub(crate) fn true_time(&self) -> Tick {
        self.with(|_, env| env.run)
    }

    /// Runs `work` on the simulated node that is lent to the tasks.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Node, &mut Env<'_>) -> T) -> T {
        let mut lent = self.lent.borrow_mut();
        let Lent { node, run, random, actions } = lent.as_mut().expect("a task runs only while it is polled");
        work(node, &mut Env { now: self.now.get(), run: *run, random, options: &self.options, actions })
    }
}

/// The tasks of one process.
pub(super) struct Executor {
    pub(super) node: Rc<SimNode>,
    overrides: Arc<Overrides>,
    /// The running tasks and their waker. `None` while the tasks are polled.
    running: Option<Box<(FuturesUnordered<LocalBoxFuture<'static, ()>>, Waker)>>,
    spawned: Vec<LocalBoxFuture<'static, ()>>,
    woken: Arc<Woken>,
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Executor").field(&self.node.me()).finish()
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Executor {
    pub(super) fn new(id: NodeId, binary: ProtocolVersion, boot: Boot<'_>, options: &Options) -> Self {
        let overrides = Arc::new(overrides(options));
        let settings = Settings {
            id,
            binary,
            options: options.core,
            timing: timing(options),
            seal: ContextSeal::new("simulation", None),
            // Simulated clients do not log in.
            trust_period: None,
            requests_max: usize::MAX,
            request_memory: REQUEST_MEMORY,
            // All hints of a run are small.
            hint_limits: HintLimits { count_max: options.node.hints_max, bytes_max: u64::MAX },
            read_repair_chance: f64::from(options.node.background_repair_permille) / 1_000.0,
            fallback_keys_max: options.node.fallback_keys_max,
            shards: 1,
            worst_case_lag: options.worst_case_lag,
            records: false,
            overrides: Some(Arc::clone(&overrides)),
        };
        let handle = Handle { options: Rc::new(options.clone()), now: Rc::default(), lent: Rc::default() };
        let mut node = SimNode::new(handle.clone(), handle, settings, boot).expect("a stored layout was checked");
        if options.node.takes_turns {
            node.memory.large_requests = AdmissionQueue::new(0);
        }
        let woken = Arc::<Woken>::default();
        let running = Some(Box::new((FuturesUnordered::new(), Waker::from(Arc::clone(&woken)))));
        Self { node: Rc::new(node), overrides, running, spawned: Vec::new(), woken }
    }
}

/// Returns the overrides that give each key its own partition and rules, as if each key had its own bucket.
fn overrides(options: &Options) -> Overrides {
    let rules = |key| BucketProperties {
        write_mode: options.write_mode(key),
        fsync_before_ack: options.syncs_weak(key),
        siblings_max: options.node.siblings_max,
        counts: if options.traffic == Traffic::Types { Counts::Merge } else { Counts::Linearizable },
        ..register::bucket()
    };
    Overrides {
        locate: |keyspace, name| Key::named(name).within(keyspace).stored(),
        rules: Key::of_clients(options).map(|key| (key.stored().part(), rules(key))).collect(),
        nodes: (1..=u64::from(options.nodes)).map(NodeId).collect(),
        has_ring: options.has_ring,
        lags: false.into(),
        is_sync_off: false.into(),
    }
}

/// Far more often than on a real node, so that much happens in a short run.
fn timing(options: &Options) -> Timing {
    // A simulated network loses single messages, which a connection does not. A script loses none, but holds some back.
    let answer_within =
        if options.is_scripted { 3_000_000 } else { HEARTBEAT_MICROS + 3 * options.node.sync_micros_max };
    let heartbeats = match options.traffic {
        _ if options.is_scripted => 1,
        _ if options.heals() => 20,
        _ if !options.node.compares => 8,
        Traffic::Staleness => 12,
        Traffic::Feed => 1 + options.seed % 3,
        Traffic::Linearizable | Traffic::Mixed | Traffic::Once => 1 + options.seed % 8,
        _ => 1,
    };
    let end_registers_after = match options.traffic {
        Traffic::Upgrade => HEARTBEAT_MICROS,
        // A Paxos round that removes an expired value logs its key too, and would hide a feed that misses the expiry.
        Traffic::Feed if options.seed % 4 == 1 => 600_000_000,
        _ => 0,
    };
    Timing {
        compare_every: HEARTBEAT_MICROS * heartbeats,
        step_every: HEARTBEAT_MICROS,
        end_registers_after,
        answer_within,
        agree_within: FINISH_MICROS,
        note_within: 2 * options.network.delay_micros_max + options.node.sync_micros_max / 4,
        hedge_after: options.node.hedge_after_micros,
        stall_after: options.node.hedges.then_some(options.node.sync_micros_max.max(15_000)),
        deadline_max: u64::MAX,
        hint_after: options.node.hint_after_micros,
        resend_after: options.node.resend_micros,
        heartbeat_every: HEARTBEAT_MICROS,
        heartbeat_timeout: super::SILENT_MICROS,
        copy_for: if options.node.is_large { [10_000, HEARTBEAT_MICROS][options.seed as usize % 2] } else { 0 },
        few_peers: if options.node.is_large && (options.has_moves || options.traffic.has_feed()) {
            3
        } else {
            usize::MAX
        },
        purged_parts_max: if options.node.is_large { 3 } else { usize::MAX },
        handoff: HandoffOptions {
            batch_max: options.node.hint_batch_max,
            backoff_micros_min: 100_000,
            backoff_micros_max: 5_000_000,
            age_ms_max: options.node.hint_age_ms_max,
            options: options.core,
        },
    }
}

impl Node {
    fn executor(&mut self) -> &mut Executor {
        self.process.executor.as_mut().expect("a process runs")
    }

    /// Returns the node that the current process runs. Only a task may call the methods that need the environment.
    pub(super) fn node(&self) -> &Rc<SimNode> {
        &self.process.executor.as_ref().expect("a process runs").node
    }

    /// Begins a task.
    pub(crate) fn spawn(&mut self, task: impl AsyncFnOnce(&SimNode) + 'static) {
        let Executor { node, spawned, woken, .. } = self.executor();
        let node = Rc::clone(node);
        spawned.push(Box::pin(async move { task(&node).await }));
        woken.0.store(true, Ordering::Relaxed);
    }

    /// Gives an operation an input, after the current event.
    pub(super) fn deliver(&mut self, number: u64, input: Input) {
        self.spawn(async move |node| coordinator::deliver(node, OperationId { shard: 0, number }, input));
    }

    /// Applies to the running node the faults and settings that the world has set on its machine.
    fn apply_faults(&self) {
        let Executor { node, overrides, .. } = self.process.executor.as_ref().expect("a process runs");
        overrides.lags.store(self.lags, Ordering::Relaxed);
        overrides.is_sync_off.store(!self.compares, Ordering::Relaxed);
        node.in_flight.set_limit(if self.is_overloaded { 0 } else { usize::MAX });
        node.memory.requests.set_limit(if self.is_overloaded { 0 } else { REQUEST_MEMORY });
    }

    /// Whether a task can go on.
    pub(crate) fn has_woken(&self) -> bool {
        self.process.executor.as_ref().is_some_and(|executor| executor.woken.0.load(Ordering::Relaxed))
    }

    /// Runs the node's tasks until all of them wait.
    pub(crate) fn poll(mut self: Box<Self>, env: &mut Env<'_>) -> Box<Self> {
        self.apply_faults();
        let executor = self.executor();
        let handle = executor.node.env.clone();
        let mut running = executor.running.take().expect("nobody else polls");
        let (random, actions) = (env.random.clone(), std::mem::take(env.actions));
        handle.now.set(env.now);
        handle.lent.replace(Some(Lent { node: self, run: env.run, random, actions }));
        let (tasks, waker) = &mut *running;
        while handle.with(|node, _| node.has_woken()) {
            handle.with(|node, _| {
                node.executor().woken.0.store(false, Ordering::Relaxed);
                tasks.extend(node.executor().spawned.drain(..));
            });
            while tasks.poll_next_unpin(&mut Context::from_waker(waker)) == Poll::Ready(Some(())) {}
        }
        let Lent { mut node, random, actions, .. } = handle.lent.take().expect("it was lent");
        (*env.random, *env.actions, node.executor().running) = (random, actions, Some(running));
        node
    }
}
