//! The target of an import: what each pass does with one key. Writes are linearizable, and reads at `quorum`.

use std::time::{Instant, UNIX_EPOCH};

use quorate_client::{Answered, Body, Bucket, Collection, Inapplicable, Kind, Level, Reason, Sibling};
use quorate_gateway::import::Value;
use quorate_protocol::api::collection::query::{Answer, Query, Select, Step};
use quorate_protocol::api::validate::check_key;
use tokio::runtime::Handle;

use super::Existing;
use super::key::{Content, Key, Pages, Problem, has_expiring};
use super::report::Report;
use super::source::{Source, number};
use super::survey::Survey;
use crate::bulk::pieces::split;
use crate::bulk::put::{Failed, Putter};

/// How much two clocks may differ, and two moments that were each computed from a time to live.
const SLACK_MS: u64 = 2_000;

pub(super) struct Target {
    pub(super) putter: Putter,
    pub(super) bucket: Bucket,
    pub(super) existing: Existing,
    pub(super) is_dry_run: bool,
    pub(super) runtime: Handle,
    pub(super) survey: Survey,
    pub(super) report: Report,
}

/// The result of comparing one key of the source with its copy.
#[derive(Default)]
struct Compared {
    difference: Option<&'static str>,
    /// A property that the copy lacks although it counts as equal: a code for programs, and a text for people.
    lacks: Option<(&'static str, &'static str)>,
}

impl From<Failed> for Problem {
    fn from(failed: Failed) -> Self {
        match failed.error.reason() {
            Some(
                Reason::Inapplicable { why: Inapplicable::CollectionFull }
                | Reason::TooLarge { .. }
                | Reason::InvalidTtl { .. },
            ) => Self::NotTaken(REFUSED, failed.to_string()),
            _ => Self::Failed(Box::new(failed.into())),
        }
    }
}

const REFUSED: &str = "refused";

impl Target {
    /// Copies one key. Problems that the verify pass finds again are not reported here.
    pub(super) fn copy(&self, source: &mut Source<'_>, name: &[u8]) -> Result<(), Problem> {
        match self.copy_if_needed(source, name) {
            Err(problem @ (Problem::Failed(_) | Problem::NotTaken(REFUSED, _))) => Err(problem),
            Err(problem @ Problem::NotTaken(..)) => {
                // The copy from an earlier import is out of date.
                if !self.keeps() && check_key(name).is_ok() && !self.ask(name, None)?.read.siblings().is_empty() {
                    self.delete(name)?;
                }
                if self.is_dry_run { Err(problem) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    pub(super) fn verify(&self, source: &mut Source<'_>, name: &[u8]) -> Result<(), Problem> {
        let Some(key) = Key::open(source, &self.survey, name, || self.now_ms())? else { return Ok(()) };
        let Compared { difference, lacks } =
            self.compare(source, name, key.clone(), self.ask(name, None)?.read.siblings())?;
        if let Some((reason, text)) = lacks {
            self.report.name(Some(name), reason, text);
        }
        match difference {
            Some(_) if self.is_due(key.expires_ms) => {}
            Some(difference) => return Err(Problem::Differs(difference)),
            None => self.report.count(|totals| &mut totals.verified),
        }
        Ok(())
    }

    /// Deals with a key of the bucket if the source lacks it.
    pub(super) fn check_origin(&self, source: &mut Source<'_>, name: &[u8]) -> Result<(), Problem> {
        let exists = match source.ask(&[b"EXISTS", name])? {
            // The key belongs to another shard.
            Value::Error(text) if text.starts_with("MOVED") => return Ok(()),
            reply => number(reply)? > 0,
        };
        if exists || self.ask(name, None)?.read.siblings().iter().all(|it| self.is_due(it.body().expires_ms())) {
            return Ok(());
        }
        match self.existing {
            Existing::Refuse => return Err(Problem::Differs("the source does not have it")),
            Existing::Keep | Existing::Replace => self.report.count(|totals| &mut totals.only_in_bucket),
            Existing::Mirror => self.delete(name)?,
        }
        Ok(())
    }

    fn keeps(&self) -> bool {
        matches!(self.existing, Existing::Refuse | Existing::Keep)
    }

    fn delete(&self, name: &[u8]) -> Result<(), Problem> {
        if !self.is_dry_run {
            self.put(name, &Body::Tombstone)?;
        }
        self.report.count(|totals| &mut totals.deleted);
        Ok(())
    }

    fn copy_if_needed(&self, source: &mut Source<'_>, name: &[u8]) -> Result<(), Problem> {
        let Some(key) = Key::open(source, &self.survey, name, || self.now_ms())? else { return Ok(()) };
        let held = self.ask(name, None)?.read;
        let (exists, keeps) = (!held.siblings().is_empty(), self.keeps());
        if exists && (keeps || self.compare(source, name, key.clone(), held.siblings())?.difference.is_none()) {
            return Ok(());
        }
        match key.content {
            _ if self.is_dry_run => {}
            Content::String(value) => self.put(name, &Body::Value(value).expiring(key.expires_ms))?,
            Content::Collection(pages) => {
                let copied = self.copy_pages(source, name, pages, key.expires_ms);
                if let Err(Problem::NotTaken(..) | Problem::Differs(_)) = copied {
                    // A part must not pass for the whole.
                    self.put(name, &Body::Tombstone)?;
                }
                copied?;
            }
        }
        self.report.count(|totals| if exists { &mut totals.replaced } else { &mut totals.created });
        Ok(())
    }

    fn copy_pages(
        &self,
        source: &mut Source<'_>,
        name: &[u8],
        mut pages: Pages,
        expires_ms: Option<u64>,
    ) -> Result<(), Problem> {
        let mut offset = 0;
        while let Some(words) = pages.next(source, name)? {
            for piece in split(pages.kind, &words) {
                let body = piece.body().expiring(expires_ms);
                self.runtime.block_on(self.putter.store_piece(&self.bucket, (name, &body, false), offset))?;
                offset += piece.entries().len() as u64;
                self.report.advance(piece.bytes());
            }
        }
        Ok(())
    }

    /// Compares a key of the source with the values that the bucket holds. Reads the whole key even after a difference,
    /// to find anything that cannot be imported.
    fn compare(&self, source: &mut Source<'_>, name: &[u8], key: Key, held: &[Sibling]) -> Result<Compared, Problem> {
        let mut compared = Compared::default();
        let mut is_equal = held.len() == 1;
        match key.content {
            Content::String(value) => {
                is_equal = is_equal && held[0].value == value && Kind::of(held[0].media_type.as_ref()).is_none();
                if value.starts_with(b"HYLL") && value.get(5..8) == Some(&[0; 3]) {
                    compared.lacks = Some(("hyperloglog", "Quorate has no HyperLogLog; it is copied as a string"));
                }
                self.report.advance(value.len());
            }
            Content::Collection(mut pages) => {
                if pages.stream.as_ref().is_some_and(|stream| stream.has_groups) {
                    compared.lacks = Some(("consumer_groups", "its consumer groups; its entries are copied"));
                }
                let may_expire = self.survey.has_field_expiry && pages.kind == Kind::Hash && pages.stream.is_none();
                let mut offset = 0;
                while let Some(words) = pages.next(source, name)? {
                    for piece in split(pages.kind, &words) {
                        if may_expire && compared.lacks.is_none() && has_expiring(source, name, &piece)? {
                            compared.lacks =
                                Some(("field_expiry", "the expiry of its fields; they are copied, and stay"));
                        }
                        is_equal = is_equal && self.holds(name, &piece, offset, pages.len)?;
                        offset += piece.entries().len() as i64;
                        self.report.advance(piece.bytes());
                    }
                }
                is_equal &= offset.unsigned_abs() >= pages.len;
            }
        }
        compared.difference = match (held.first().map(|it| it.body().expires_ms()), key.expires_ms) {
            (None, _) => Some("the bucket does not have it"),
            _ if !is_equal => Some("the bucket has another value"),
            (Some(Some(ours)), Some(theirs)) if !self.survey.tells_expiry && ours.abs_diff(theirs) <= SLACK_MS => None,
            (Some(ours), theirs) => (ours != theirs).then_some("the bucket has another expiry"),
        };
        Ok(compared)
    }

    /// Returns whether the bucket's collection has `len` entries, including those of `piece`. In a list they must begin
    /// at `offset`.
    fn holds(&self, name: &[u8], piece: &Collection, offset: i64, len: u64) -> Result<bool, Problem> {
        let select = match piece.kind {
            Kind::List => Select::Ranks(offset, offset + piece.entries().len() as i64 - 1),
            _ => Select::Named(piece.entries().map(|entry| entry[0].clone()).collect()),
        };
        let (mut query, mut words) = (Query::new(piece.kind, select), Vec::new());
        while let Some(Ok(Answer::Found(found))) = self.ask(name, Some(&query))?.answers.pop() {
            words.extend(found.words);
            match found.rest.filter(|_| piece.words.starts_with(&words)) {
                Some(rest) => (query.skip, query.count) = rest,
                None => return Ok(found.len == len && words == piece.words),
            }
        }
        Ok(false)
    }

    fn ask(&self, name: &[u8], query: Option<&Query>) -> Result<Answered, Problem> {
        let ask = |_| self.bucket.query(name, Vec::from_iter(query.cloned().map(Step::Query))).into_future();
        Ok(self.runtime.block_on(self.putter.repeat(ask, Instant::now(), None))?.0)
    }

    fn put(&self, name: &[u8], body: &Body) -> Result<(), Problem> {
        let write = self.bucket.write(name, body.clone()).at_level(Level::Linearizable);
        self.runtime.block_on(self.putter.write(write, Instant::now(), None))?;
        self.report.advance(body.value().map_or(0, |value| value.len()));
        Ok(())
    }

    /// Whether a key may have expired on one side.
    fn is_due(&self, expires_ms: Option<u64>) -> bool {
        expires_ms.is_some_and(|at_ms| at_ms <= self.now_ms() + SLACK_MS)
    }

    fn now_ms(&self) -> u64 {
        self.bucket.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
    }
}
