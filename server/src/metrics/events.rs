//! The node's [`Observer`]: turns its events into metrics, log lines, spans and the slow log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_anti_entropy::Removed;
use quorate_node::coordinator::operation::{Kind, Task};
use quorate_node::env::{Event, Observer, Step};
use quorate_protocol::api::recording::{Recorded, State};
use quorate_protocol::machine::Input;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::{Refusal, ReplicaReply};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{Dropped, Repairs};
use crate::env::TokioEnv;
use crate::membership::layout::log_change;
use crate::monitor::Answered;
use crate::node::Server;
use crate::trace::Scope;
use crate::trace::operation::Spans;

/// The data that the observer attaches to an operation.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    repairs: Repairs,
    pub(crate) spans: Option<Box<Spans>>,
    /// A token that makes the process wait for the operation before the process stops.
    background: Option<TaskTrackerToken>,
}

impl Observer for TokioEnv {
    type Trace = Trace;

    // Each caller names one variant, so inlining leaves only the arm of that variant.
    #[inline(always)]
    fn observe(&self, event: Event<'_, Trace>) {
        let metrics = &*self.metrics;
        match event {
            Event::Operation(task, step) => self.observe_step(task, step),
            Event::Mark(Mark::RoundContended) => _ = metrics.lin_contention.inc(),
            Event::Mark(Mark::AttemptsForgotten) => _ = metrics.writes_retried_unsure.inc(),
            Event::Mark(Mark::Absorbed) => _ = metrics.lin_absorptions.inc(),
            Event::Mark(Mark::StickyRound) => _ = metrics.lin_sticky.inc(),
            Event::Mark(Mark::PagesFetched) => _ = metrics.pages.fetches.inc(),
            Event::Mark(Mark::CaughtUp) => _ = metrics.pages.catch_ups.inc(),
            Event::Mark(Mark::TreeCopied) => _ = metrics.pages.copies.inc(),
            Event::Answered(op, level, begun, ending, detail) => {
                self.answered(&Answered { op, level, begun, micros: self.clock.tick().since(begun), ending, detail })
            }
            Event::Forwarded(op, level, begun, ending, detail) => {
                self.explain(&Answered { op, level, begun, micros: self.clock.tick().since(begun), ending, detail })
            }
            Event::Compared(bucket, level, freshness) => metrics.staleness.count(bucket, level, freshness),
            Event::Recorded(keyspace, key, event) => self.record(keyspace, key, || event),
            Event::Overloaded => _ = metrics.overloaded.inc(),
            Event::Siblings(level) => metrics.conflict(level),
            Event::Bounded(how) => _ = metrics.bounded_reads.get_or_create(&[("answer", how.name())]).inc(),
            Event::Scanned(level, keys) => metrics.scanned(level, keys),
            Event::RangeRead(records) => _ = metrics.records_scanned.inc_by(records as u64),
            Event::Collection(bytes) => metrics.collection_left(bytes),
            Event::Minted(.., minted) => metrics.collection_left(minted.collection_bytes),
            Event::Served(key, request, _, ReplicaReply::Refused(Refusal::BallotUsedTwice)) => {
                metrics.ballots_used_twice.inc();
                let bucket = key.bucket();
                tracing::error!(%bucket, %request, "two states came with one ballot: a proposer is broken");
            }
            Event::Mark(_) | Event::Serving(..) | Event::Served(..) | Event::Minting(..) => {}
            background => observe_background(&self.server(), background),
        }
    }
}

impl TokioEnv {
    fn answered(&self, answered: &Answered<'_>) {
        self.metrics.answered(answered.op, answered.level, answered.ending, Duration::from_micros(answered.micros));
        self.monitor.sample(answered);
        if self.monitor.by_bucket.load(Ordering::Relaxed) {
            self.metrics.monitor.count_by_bucket(answered);
        }
        if self.recorder.is_some() {
            self.record_answer(answered);
        }
        self.explain(answered);
    }

    #[inline]
    fn explain(&self, answered: &Answered<'_>) {
        if answered.micros >= self.monitor.slow_after.load(Ordering::Relaxed) {
            self.server().note_slow(answered);
        }
        if self.tracer.is_on()
            && let Some(span) = Scope::span()
        {
            span.answered(answered, &self.server());
        }
    }

    #[inline(always)]
    fn observe_step(&self, task: &mut Task<Trace>, step: Step<'_>) {
        if self.tracer.is_on() {
            Spans::step(&mut task.trace.spans, (task.id, self.me), step, &self.tracer.outgoing);
        }
        let (metrics, trace, is_read) =
            (&*self.metrics, &mut task.trace, matches!(task.kind, Kind::Read | Kind::LinearizableRead));
        match step {
            Step::Input(_, Input::BallotRefused) => {
                tracing::error!("a ballot is too far ahead to be followed: a proposer is broken");
            }
            Step::Input(_, Input::Reply { from, reply }) if is_read => {
                trace.repairs.replied(task.level, *from, reply, metrics)
            }
            Step::Request(_, to, request) if is_read => trace.repairs.sent(task.level, to, request, metrics),
            Step::HintWritten => metrics.hint_stored(task.level),
            Step::HintDropped(target) => self.server().hints_dropped(target, Dropped::Full, 1),
            Step::ProposerStarted(..) => trace.background = Some(self.background.token()),
            Step::Decided(_, done) => {
                metrics.lin_rounds.observe(f64::from(done.receipt.rounds));
                let chosen = || Recorded::Chosen(done.state.token(), State::of(&done.state.siblings));
                self.record(task.key.stored().bucket(), task.key.name(), chosen);
            }
            Step::Answering => {
                trace.repairs.answered();
                // Take the token before the answer leaves: the client may then stop the node.
                trace.background = Some(self.background.token());
            }
            Step::CutShort => _ = metrics.cut_short.inc(),
            Step::Input(..) | Step::Request(..) | Step::Submitted(..) | Step::Waiting(_) | Step::Ended => {}
        }
    }
}

/// Handles the events of background tasks.
fn observe_background(server: &Server, event: Event<'_, Trace>) {
    let Server { node, healing, metrics, links, .. } = server;
    match event {
        Event::LayoutSwitched(before, layout, dropping) => log_change(node.me(), before, layout, dropping),
        Event::LayoutApplied(_) => healing.placed(&node.placement.map(), node.now()),
        Event::LayoutAnnounced => server.layout_changed.send_replace(()),
        Event::PeerStopping(peer) => _ = links.peer(peer).inspect(|link| link.stopping()),
        Event::Pulled(peer, partition, bytes) | Event::PagesPulled(peer, partition, bytes) => {
            let keys = u64::from(matches!(event, Event::Pulled(..)));
            healing.pulled(partition, keys, bytes);
            metrics.keys_pulled.inc_by(keys);
            if let Some(link) = links.peer(peer) {
                link.pulled.0.fetch_add(keys, Ordering::Relaxed);
                link.pulled.1.fetch_add(bytes, Ordering::Relaxed);
            }
        }
        Event::Synced(peer, groups, at) => healing.synced(peer, groups, at),
        Event::Purged(key, _, is_gone) => {
            metrics.keys_purged.inc_by(is_gone.into());
            node.env.record(key.bucket(), key.key(), || Recorded::Purge);
        }
        Event::HintsRemoved(_, Removed::Delivered, count) => _ = metrics.hints_replayed.inc_by(count),
        Event::HintsRemoved(peer, Removed::Expired, count) => server.hints_dropped(peer, Dropped::Expired, count),
        Event::HintsRemoved(peer, Removed::GivenUp, count) => {
            tracing::warn!(%peer, count, "hints dropped: the peer will never accept them");
            server.hints_dropped(peer, Dropped::Refused, count);
        }
        Event::Resolving => _ = metrics.transactions_settled.inc(),
        Event::Finished => _ = metrics.lin_finished.inc(),
        _ => {}
    }
}
