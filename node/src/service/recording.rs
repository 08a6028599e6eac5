//! Recording of writes and scans, for a node whose settings ask for it. See [`quorate_protocol::api::recording`].
//!
//! The observer records reads and failures from [`Event::Answered`], which says enough about those.

use quorate_protocol::api::range::Order;
use quorate_protocol::api::recording::{Made, Overwrite, Page, Recorded, State, Timing};
use quorate_protocol::replica::Seen;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{Context, Level, Tick};

use super::scan::page::ScanPage;
use crate::coordinator::request::Operation;
use crate::env::Event;
use crate::message::RangeRequest;
use crate::{Env, Node};

/// What is recorded of a write's request, which is gone when the write is acknowledged.
#[derive(Debug, Default)]
pub(super) struct Intent {
    pub(super) overwrite: Option<Overwrite>,
    /// Whether the key has a value after an eventual write, if that is certain.
    has_value: Option<bool>,
    expires_ms: Option<u64>,
}

impl Intent {
    #[cold]
    pub(super) fn of(operation: &Operation) -> Box<Self> {
        Box::new(match operation {
            Operation::Write { seen, body, .. } => Self {
                overwrite: Overwrite::of_body(body).filter(|_| *seen == Seen::Blind),
                has_value: Some(body.value().is_some()),
                expires_ms: body.expires_ms(),
            },
            Operation::Edit { command, .. } => Self {
                overwrite: Overwrite::of_commands(std::slice::from_ref(command)),
                has_value: command.only_adds().then_some(true),
                expires_ms: None,
            },
            Operation::Change { change, .. } => Self { overwrite: Overwrite::of_change(change), ..Self::default() },
            Operation::Read { .. } | Operation::Own(_) => Self::default(),
        })
    }

    /// The state that an eventual write has left.
    pub(super) fn state(&self, context: &Context) -> State {
        State { context: context.clone(), has_value: self.has_value, expires_ms: self.expires_ms }
    }
}

/// Records an acknowledged write.
#[cold]
pub(super) fn write(
    node: &Node<impl Env>,
    key: &StorageKey,
    (level, begun): (Level, Tick),
    made: Made,
    overwrite: Option<Overwrite>,
) {
    let event = Recorded::Write(timing(node, level, begun), key.partition(), made, overwrite);
    node.env.observe(Event::Recorded(key.bucket(), key.key(), event));
}

/// Records a page of a scan.
#[cold]
pub(super) fn scan(node: &Node<impl Env>, request: RangeRequest, (level, begun): (Level, Tick), page: &ScanPage) {
    let RangeRequest { bucket, partitions, range, .. } = request;
    let (mut from, mut until) = range.bounds();
    match (&page.next, range.end.order) {
        (Some(last), Order::Ascending) => until = Some([last, &[0][..]].concat()),
        (Some(last), Order::Descending) => from = last.to_vec(),
        (None, _) => {}
    }
    let keys = page.keys.iter().map(|(key, found)| {
        (key.clone(), found.as_ref().map(|found| found.siblings.context().clone()).unwrap_or_default())
    });
    let event = Recorded::Scan(timing(node, level, begun), Page { from, until, partitions, keys: keys.collect() });
    node.env.observe(Event::Recorded(bucket, &range.prefix, event));
}

fn timing(node: &Node<impl Env>, level: Level, begun: Tick) -> Timing {
    let micros = node.now().since(begun);
    Timing { level, micros, latency_micros: micros }
}
