//! Distributed tracing: the spans of sampled requests.
//!
//! ```text
//!   put                          the coordinator: from the request to its answer
//!     Paxos round                only of a proposer
//!       accept -> n2             from a request to its reply
//!         replica                at n2, which learns the parent from tarpc's own trace context
//!           disk sync
//! ```
//!
//! A task finds its span in its [`Scope`], and an [`operation`] carries its own. Spans hold no keys and no values.

mod collector;
mod export;
pub(crate) mod operation;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwapOption;
use futures::FutureExt;
use futures::future::BoxFuture;
pub(crate) use opentelemetry::trace::SpanKind as Kind;
use opentelemetry::trace::{SpanContext, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use parking_lot::Mutex;
use quorate_rpc::trace::TraceParent;
use tarpc::trace::{Context, SamplingDecision};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::export::Exporter;
use crate::admission::audit::Asker;
use crate::metrics::labels::{Ended, OpLabel};
use crate::monitor::Answered;
use crate::node::Server;

/// How long a node that stops waits for the collector.
const FLUSH_WITHIN: Duration = Duration::from_secs(3);

tokio::task_local! {
    static SCOPE: Scope;
}

/// The caller and the span that a task works for. Requests without a user and without a trace have no scope.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    pub(crate) asker: Option<Arc<Asker>>,
    pub(crate) span: Option<Arc<Span>>,
}

impl Scope {
    pub(crate) fn current() -> Self {
        SCOPE.try_get().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn span() -> Option<Arc<Span>> {
        SCOPE.try_with(|scope| scope.span.clone()).ok()?
    }

    #[inline]
    pub(crate) fn run<'a, T: 'a>(self, work: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        if self.asker.is_none() && self.span.is_none() { work } else { SCOPE.scope(self, work).boxed() }
    }
}

/// A span of a trace, which is exported when it is dropped.
#[derive(Debug)]
pub(crate) struct Span {
    pub(crate) ids: TraceParent,
    exporter: Arc<Exporter>,
    /// The span ends when it is dropped, unless its `end_time` is set before.
    record: Mutex<SpanData>,
}

impl Span {
    fn new(exporter: Arc<Exporter>, parent: TraceParent, name: String, kind: Kind) -> Arc<Self> {
        let ids = TraceParent { span: rand::random::<u64>() | 1, ..parent };
        let (trace, span) = (ids.trace.into(), ids.span.into());
        let record = SpanData {
            span_context: SpanContext::new(trace, span, TraceFlags::SAMPLED, false, TraceState::NONE),
            parent_span_id: parent.span.into(),
            parent_span_is_remote: kind == Kind::Server && parent.span != 0,
            span_kind: kind,
            name: name.into(),
            start_time: SystemTime::now(),
            end_time: UNIX_EPOCH,
            attributes: Vec::new(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: Status::Unset,
            instrumentation_scope: InstrumentationScope::builder("quorate").build(),
        };
        Arc::new(Self { ids, exporter, record: record.into() })
    }

    /// Says how the span's work has gone.
    fn describe<const N: usize>(&self, has_failed: bool, attributes: [(&'static str, String); N]) {
        let mut record = self.record.lock();
        record.status = if has_failed { Status::error("") } else { Status::Unset };
        record.attributes = attributes.map(|(key, value)| KeyValue::new(key, value)).into();
    }

    pub(crate) fn child(&self, name: impl Into<String>, kind: Kind) -> Arc<Self> {
        Self::new(Arc::clone(&self.exporter), self.ids, name.into(), kind)
    }

    /// A child of the task's span, if that has one.
    #[inline]
    pub(crate) fn begin(name: &'static str) -> Option<Arc<Self>> {
        Scope::span().map(|span| span.child(name, Kind::Internal))
    }

    /// Ends the span of a request. A transaction still works in it afterwards.
    pub(crate) fn answered(&self, answered: &Answered<'_>, server: &Server) {
        let ended = Ended::of(answered.ending);
        let bucket = server.node.layout().bucket_in(answered.detail.keyspace).map(|it| it.name.to_string());
        let attributes = [
            ("db.namespace", bucket.unwrap_or_default()),
            ("quorate.level", answered.level.to_string()),
            ("quorate.outcome", ended.name().into()),
            ("quorate.explain", answered.phases()),
        ];
        self.describe(matches!(ended, Ended::NotApplied | Ended::Unknown), attributes);
        let mut record = self.record.lock();
        (record.name, record.end_time) = (OpLabel(answered.op).name().into(), SystemTime::now());
    }

    /// Returns the trace context for a message to a peer.
    pub(crate) fn context(&self) -> Context {
        Context {
            trace_id: self.ids.trace.into(),
            span_id: self.ids.span.into(),
            sampling_decision: SamplingDecision::Sampled,
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let record = self.record.get_mut().clone();
        let end_time = if record.end_time == UNIX_EPOCH { SystemTime::now() } else { record.end_time };
        self.exporter.send(SpanData { end_time, ..record });
    }
}

#[derive(Default)]
pub(crate) struct Tracer {
    is_on: AtomicBool,
    exporter: ArcSwapOption<Exporter>,
    /// The tasks of this exporter, and of those before a reload.
    exports: TaskTracker,
    flushing: CancellationToken,
    pub(crate) outgoing: operation::Outgoing,
}

impl Tracer {
    pub(crate) fn configure(&self, config: &quorate_config::Trace, server: &Arc<Server>) {
        let exporter = Exporter::start(config, server);
        self.is_on.store(exporter.is_some(), Ordering::Relaxed);
        self.exporter.store(exporter);
    }

    /// Sends the spans that wait, and takes no more.
    pub(crate) async fn flush(&self) {
        self.flushing.cancel();
        self.exports.close();
        if tokio::time::timeout(FLUSH_WITHIN, self.exports.wait()).await.is_err() {
            tracing::warn!("the last spans are lost: the collector has not taken them in time");
        }
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Starts the span of a client's request, if the request is sampled. The caller's sampling decision takes
    /// precedence.
    pub(crate) fn of_client(&self, parent: Option<TraceParent>) -> Option<Arc<Span>> {
        let exporter = self.exporter.load();
        let (exporter, parent) =
            (exporter.as_ref()?, parent.or_else(|| Some(Scope::span()?.ids)).or_else(TraceParent::current));
        let new = || TraceParent { trace: rand::random::<u128>() | 1, span: 0, is_sampled: true };
        let parent = parent.or_else(|| rand::random_bool(exporter.sample).then(new)).filter(|it| it.is_sampled)?;
        Some(Span::new(Arc::clone(exporter), parent, "request".into(), Kind::Server))
    }

    /// The span of a peer's message, if that is part of a trace.
    #[inline]
    pub(crate) fn of_peer(&self, context: &Context, name: &str) -> Option<Arc<Span>> {
        let exporter =
            (context.sampling_decision == SamplingDecision::Sampled).then(|| self.exporter.load_full())??;
        let parent = TraceParent { trace: context.trace_id.into(), span: context.span_id.into(), is_sampled: true };
        Some(Span::new(exporter, parent, name.into(), Kind::Server))
    }
}
