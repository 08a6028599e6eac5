//! One client of a comparison: sends its operations when they are due, and notes their results. There are three kinds
//! of operation:
//!
//! - *A read*, at the level that the plan gives to reads.
//! - *A write* without a context, at the level of writes. It replaces the values that its coordinator holds or, at a
//!   strict level, reads first.
//! - *An update*: a read, and a write that replaces what was read and nothing else. Where writes are linearizable, the
//!   write is a compare-and-set, by token if the read has one. Elsewhere it is a put with the read's context, so a
//!   value that the read did not see stays as a sibling. A program that knows no contexts puts blindly instead; then
//!   updates may be lost.
//!
//! Values are unique: `c7.12` is the twelfth of client 7.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_client::{Bucket, Context, Error, Expect, Read, Session, Written};
use quorate_protocol::version::sealed::ContextSeal;
use quorate_protocol::{Access, BucketId, Context as Seen, Level};

use super::covers::attempts;
use super::error::CompareError;
use super::note::Note;
use super::trial::Actor;
use crate::answer::{Answer, Ending, text};
use crate::history::Action;
use crate::level::Levels;

/// Opens the sealed contexts of answers, if the cluster's secret is known.
#[derive(Clone, Debug)]
pub(super) struct Contexts {
    pub(super) seal: ContextSeal,
    pub(super) bucket: BucketId,
}

impl Contexts {
    /// Returns the dots that a context has seen, if this cluster sealed the context with the known secret.
    fn open(&self, key: &str, context: &Context) -> Option<Seen> {
        self.seal.open(self.bucket, key.as_bytes(), context.sealed()).ok()
    }
}

/// A client of one level.
#[derive(Debug)]
pub(super) struct Worker {
    process: u64,
    bucket: Bucket,
    level: Levels,
    names: [Arc<str>; 2],
    keys: Arc<[String]>,
    contexts: Contexts,
    blind_updates: bool,
    written: u64,
    notes: Vec<Note>,
}

/// The key of an operation, and the times at which the operation was due, called and answered.
#[derive(Clone, Copy)]
struct Span {
    key: usize,
    due: Option<Instant>,
    called: Instant,
    returned: Instant,
}

/// Selects the values that a put replaces.
#[derive(Clone, Copy)]
enum Put<'a> {
    /// The put replaces the values that its coordinator holds or reads.
    Blind,
    /// The put is blind, although the client based it on a read that it had just made.
    BlindUpdate,
    /// The put replaces the values of this read, and nothing else.
    After(&'a Read),
}

impl Worker {
    pub(super) fn new(process: u64, bucket: Bucket, level: Levels, keys: &Arc<[String]>, contexts: Contexts) -> Self {
        let bucket = if level.session { bucket.session(&Session::new()) } else { bucket };
        let names = [Access::Read, Access::Write].map(|access| level.name_of(access).into());
        Self {
            process,
            bucket,
            level,
            names,
            keys: Arc::clone(keys),
            contexts,
            blind_updates: false,
            written: 0,
            notes: Vec::new(),
        }
    }

    /// Lets updates be written as by a program that knows no contexts.
    pub(super) fn updating_blindly(self, blind_updates: bool) -> Self {
        Self { blind_updates, ..self }
    }

    fn key(&self, key: usize) -> Bytes {
        Bytes::copy_from_slice(self.keys[key].as_bytes())
    }

    fn next_value(&mut self) -> String {
        self.written += 1;
        format!("c{}.{}", self.process, self.written)
    }

    async fn read(&mut self, key: usize, due: Option<Instant>) -> Option<Read> {
        let called = Instant::now();
        let answer = self.bucket.get(self.key(key)).at_level(self.level.read).await;
        let span = Span { key, due, called, returned: Instant::now() };
        let siblings = answer.iter().flat_map(Read::siblings);
        let dots = siblings.map(|sibling| (text(&sibling.value), sibling.dot)).collect();
        self.notes.push(Note { dots, ..self.note(span, Action::Read, Answer::of(&answer)) });
        answer.ok()
    }

    /// Puts a value.
    async fn put(&mut self, key: usize, due: Option<Instant>, how: Put<'_>) -> Result<(), Error> {
        let value = self.next_value();
        let put = self.bucket.put(self.key(key), value.clone()).at_level(self.level.write);
        let put = if let Put::After(read) = how { put.context(read.context()) } else { put };
        let called = Instant::now();
        let answer = put.await;
        let span = Span { key, due, called, returned: Instant::now() };
        let written = answer.as_ref().ok();
        let (shown, context) = match how {
            Put::After(read) => (Some(read.values().map(text).collect()), Some(read.context())),
            // The answer tells what one attempt replaced. Another attempt may have replaced more.
            Put::Blind | Put::BlindUpdate => (None, written.filter(|it| it.sendings() == 1).map(Written::context)),
        };
        // A linearizable write replaces all writes that are ordered before it, so the write's context does not matter.
        let context = context.filter(|_| self.level.write != Level::Linearizable);
        let open = |context| self.contexts.open(&self.keys[key], context);
        let seen = context.and_then(open);
        let retried = written.filter(|it| it.sendings() > 1).and_then(|it| open(it.context()));
        let earlier = retried.zip(seen.as_ref()).map(|(answer, read)| attempts(&answer, read)).unwrap_or_default();
        self.notes.push(Note {
            update: !matches!(how, Put::Blind),
            dots: written.and_then(Written::dot).into_iter().chain(earlier).map(|dot| (value.clone(), dot)).collect(),
            seen,
            sendings: written.map_or(0, Written::sendings),
            ..self.note(span, Action::Write { value, shown }, Answer::of(&answer))
        });
        answer.map(drop)
    }

    async fn cas(&mut self, key: usize, due: Option<Instant>, read: &Read, expect: Expect) {
        let value = self.next_value();
        let by_token = matches!(expect, Expect::Token(_));
        let called = Instant::now();
        let answer = self.bucket.cas(self.key(key)).expect(expect).set(value.clone()).in_full().await;
        let span = Span { key, due, called, returned: Instant::now() };
        let action = Action::Cas { value, expect: read.values().map(text).collect(), by_token };
        self.notes.push(Note { update: true, ..self.note(span, action, Answer::of(&answer)) });
    }

    fn note(&self, span: Span, action: Action, answer: Answer) -> Note {
        let Span { key, due, called, returned } = span;
        Note {
            process: self.process,
            key,
            level: Arc::clone(&self.names[usize::from(!matches!(action, Action::Read))]),
            action,
            update: false,
            due,
            called,
            returned,
            answer,
            dots: Vec::new(),
            seen: None,
            sendings: 0,
        }
    }
}

impl Actor for Worker {
    async fn get(&mut self, key: usize, due: Option<Instant>) -> bool {
        self.read(key, due).await.is_some()
    }

    async fn set(&mut self, key: usize, due: Option<Instant>) -> Result<(), CompareError> {
        self.put(key, due, Put::Blind).await.map_err(|source| CompareError::Load { source: Box::new(source) })
    }

    async fn update(&mut self, key: usize, due: Instant) {
        let Some(read) = self.read(key, Some(due)).await else { return };
        // The time at which the update's write would have been called, had the read been on time.
        let due = self.notes.last().map(|read| due + read.returned.saturating_duration_since(read.called));
        if self.level.write != Level::Linearizable {
            let how = if self.blind_updates { Put::BlindUpdate } else { Put::After(&read) };
            // The put is recorded, whatever its outcome.
            let _ = self.put(key, due, how).await;
            return;
        }
        let expect = match (read.token(), read.siblings()) {
            (Some(token), _) => Expect::Token(token),
            (None, []) => Expect::Absent,
            (None, [only]) => Expect::Value(only.value.clone()),
            // Nothing can be expected of siblings without a token.
            (None, [_, _, ..]) => return,
        };
        self.cas(key, due, &read, expect).await;
    }

    fn give_up(&mut self, access: Access, key: usize, due: Instant) {
        let action = match access {
            Access::Read => Action::Read,
            Access::Write => Action::Write { value: self.next_value(), shown: None },
        };
        let span = Span { key, due: Some(due), called: Instant::now(), returned: Instant::now() };
        self.notes.push(self.note(span, action, Answer::new(Ending::NotApplied, Vec::new())));
    }

    fn into_notes(self) -> Vec<Note> {
        self.notes
    }
}
