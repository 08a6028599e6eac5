//! The end of a run whose disks keep traces: all nodes crash, and clients then retry two puts.
//!
//! One put was stored and replaced before the crash, and its retry must spare its successor. The other one was never
//! stored, and its retry must replace what the key holds. Random faults seldom take the notes of every replica.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use quorate_node::service;
use quorate_protocol::api::message::WriteContext;
use quorate_protocol::{Attempt, Body, ClientId, Level, OpId};

use super::World;
use crate::call::{Mutation, Request, values};
use crate::driver::WALL_BEGIN_MS;
use crate::fault::{Episode, Fault};
use crate::judge::Violation;
use crate::message::Key;
use crate::options::Traffic;

const KEY: Key = Key(0);
const DEADLINE_MICROS: u64 = 3_000_000;

/// Longer than a node needs until its traces are complete.
const WARM_UP_MICROS: u64 = 32_000_000;

impl World {
    pub(crate) fn judge_retries_after_restart(&mut self) -> Option<Violation> {
        let options = &self.options;
        let keeps_traces = options.node.has_traces && options.node.has_index && !options.core.awkward.remember_little;
        if !keeps_traces || options.traffic != Traffic::Eventual || options.has_moves {
            return None;
        }
        self.run_until(self.now.after(WARM_UP_MICROS));
        let issued_ms = WALL_BEGIN_MS + self.now.0 / 1_000;
        let [replaced, successor, lost] =
            [1, 2, 3].map(|seq| OpId { client: ClientId(u128::MAX), lane: OpId::EVENTUAL, seq, issued_ms });
        self.put_and_read(replaced, Attempt(0))?;
        let before = self.put_and_read(successor, Attempt(0))?;
        for fault in [Fault::Crash, Fault::Start] {
            Vec::from_iter(self.nodes.keys().copied())
                .into_iter()
                .for_each(|node| _ = self.inflict(Episode::default(), &fault(node)));
        }
        self.run_until(self.now.after(DEADLINE_MICROS));
        if !self.put_and_read(replaced, Attempt(1))?.is_superset(&before) {
            return Some(Violation::new(
                "retry-replaced-successor",
                format!("a retry has replaced {before:?}, which had seen it"),
            ));
        }
        let after = self.put_and_read(lost, Attempt(1))?;
        (after.len() > 1).then(|| Violation::new("retry-left-sibling", format!("{KEY} holds {after:?} after a put")))
    }

    /// The values of the key after a put. None if the put or the read has failed.
    fn put_and_read(&mut self, op: OpId, attempt: Attempt) -> Option<BTreeSet<Bytes>> {
        let put = Mutation { key: KEY, op, attempt, session: None, micros_left: DEADLINE_MICROS, confirmed: None };
        let mut put = put.write(Level::All, Body::Value(format!("last{}", op.seq).into()), WriteContext::Blind);
        let Request::Read(read) = Request::read(KEY, Level::All, None, DEADLINE_MICROS) else {
            unreachable!("it is a read")
        };
        let found = Rc::new(RefCell::new(None));
        let answer = Rc::clone(&found);
        self.spawn(self.placed(KEY).homes.as_slice()[0], async move |node| {
            put.begin_by = Some(node.now().after(DEADLINE_MICROS).0);
            if service::write(node, put).await.is_ok() {
                answer
                    .replace(service::read(node, read).await.ok().map(|it| values(&it.siblings).into_iter().collect()));
            }
        });
        self.run_until(self.now.after(DEADLINE_MICROS));
        found.take()
    }
}
