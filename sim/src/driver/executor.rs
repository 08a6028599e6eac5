//! Polls the [tasks](quorate_node::task) of a simulated node.
//!
//! **Promise.** Tasks run in the order in which they were woken, after the event that woke them, and take no time. They
//! die with their process.
//!
//! The world owns its nodes. It lends one to that node's tasks for as long as they are polled.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use quorate_anti_entropy::HandoffOptions;
use quorate_node::admission::memory::Budget;
use quorate_node::replica::undecided::FINISH_MICROS;
use quorate_node::service::Turns;
use quorate_node::task::{Signal, Tasks, Timing};
use quorate_protocol::Tick;
use quorate_protocol::version::sealed::ContextSeal;
use quorate_ring::NodeId;

use super::{Action, Env, HEARTBEAT_MICROS, Node};
use crate::options::{Options, Traffic};
use crate::random::Random;

/// What a task holds of its node.
pub(crate) struct Handle {
    pub(super) me: NodeId,
    pub(super) options: Options,
    pub(super) tasks: Tasks,
    pub(super) memory: Budget,
    /// What its operations find while it is overloaded.
    pub(super) no_memory: Budget,
    pub(super) seal: ContextSeal,
    /// For each peer: it has come up or gone down, or a hint for it is durable.
    pub(super) news: BTreeMap<NodeId, Signal>,
    lent: RefCell<Option<Lent>>,
}

/// A node and its [`Env`].
struct Lent {
    node: Box<Node>,
    now: Tick,
    run: Tick,
    random: Random,
    actions: Vec<Action>,
}

impl Handle {
    /// Works on the node.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Node, &mut Env<'_>) -> T) -> T {
        let mut lent = self.lent.borrow_mut();
        let Lent { node, now, run, random, actions } = lent.as_mut().expect("a task runs only while it is polled");
        work(node, &mut Env { now: *now, run: *run, random, options: &self.options, actions })
    }
}

/// The tasks of one process.
pub(super) struct Executor {
    pub(super) handle: Rc<Handle>,
    /// Away while they are polled.
    running: Option<Box<(FuturesUnordered<LocalBoxFuture<'static, ()>>, Waker)>>,
    spawned: Vec<LocalBoxFuture<'static, ()>>,
    woken: Arc<Woken>,
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.tasks.fmt(f)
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
    pub(super) fn new(me: NodeId, peers: impl Iterator<Item = NodeId>, options: &Options) -> Self {
        let (tasks, news) = (Tasks::new(timing(options)), peers.map(|peer| (peer, Signal::default())).collect());
        let (mut memory, no_memory) = (Budget::new(1 << 30), Budget::new(0));
        if options.node.takes_turns {
            memory.turns = Turns::new(0);
        }
        let seal = ContextSeal::new("simulation", None);
        let (options, lent) = (options.clone(), RefCell::default());
        let handle = Rc::new(Handle { me, options, tasks, memory, no_memory, seal, news, lent });
        let woken = Arc::<Woken>::default();
        let running = Some(Box::new((FuturesUnordered::new(), Waker::from(Arc::clone(&woken)))));
        Self { handle, running, spawned: Vec::new(), woken }
    }
}

/// Far more often than on a real node, so that much happens in a short run.
fn timing(options: &Options) -> Timing {
    // A simulated network loses single messages, which a connection does not. A script loses none, but holds some back.
    let answer_within =
        if options.is_scripted { 3_000_000 } else { HEARTBEAT_MICROS + 3 * options.node.sync_micros_max };
    let heartbeats = match options.traffic {
        _ if options.is_scripted => 1,
        _ if !options.node.compares => 8,
        Traffic::Linearizable | Traffic::Mixed | Traffic::Once => 1 + options.seed % 8,
        _ => 1,
    };
    Timing {
        compare_every: HEARTBEAT_MICROS * heartbeats,
        step_every: HEARTBEAT_MICROS,
        end_chains_after: if options.traffic == Traffic::Upgrade { HEARTBEAT_MICROS } else { 0 },
        answer_within,
        agree_within: FINISH_MICROS,
        note_within: 2 * options.network.delay_micros_max + options.node.sync_micros_max / 4,
        hedge_after: options.node.hedge_after_micros,
        deadline_max: u64::MAX,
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

    /// What the tasks of its process share.
    pub(super) fn handle(&self) -> &Rc<Handle> {
        &self.process.executor.as_ref().expect("a process runs").handle
    }

    /// Begins a task.
    pub(super) fn spawn(&mut self, task: impl AsyncFnOnce(&Handle) + 'static) {
        let Executor { handle, spawned, woken, .. } = self.executor();
        let handle = Rc::clone(handle);
        spawned.push(Box::pin(async move { task(&handle).await }));
        woken.0.store(true, Ordering::Relaxed);
    }

    /// Whether a task can go on.
    pub(crate) fn has_woken(&self) -> bool {
        self.process.executor.as_ref().is_some_and(|executor| executor.woken.0.load(Ordering::Relaxed))
    }

    /// Runs its tasks until all of them wait.
    pub(crate) fn poll(mut self: Box<Self>, env: &mut Env<'_>) -> Box<Self> {
        let executor = self.executor();
        let handle = Rc::clone(&executor.handle);
        let mut running = executor.running.take().expect("nobody else polls");
        let (random, actions) = (env.random.clone(), std::mem::take(env.actions));
        handle.lent.replace(Some(Lent { node: self, now: env.now, run: env.run, random, actions }));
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
