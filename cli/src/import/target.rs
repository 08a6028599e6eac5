//! The target of an import: what each pass does with one key. Writes are linearizable, and reads at `quorum`.

use std::time::{Instant, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use quorate_client::{Answered, Body, Bucket, Collection, Inapplicable, Kind, Level, Read, Reason, Sibling};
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
use crate::error::CliError;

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

/// A key of the source, and what the bucket holds under its name.
type Opened = (Key, Read);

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
    /// Copies keys. The writes of small strings run together, so that they share messages and syncs.
    pub(super) fn copy_all(&self, source: &mut Source<'_>, names: &[Bytes]) -> Result<(), CliError> {
        let mut writes = Vec::new();
        for (name, opened) in names.iter().zip(self.open_small(source, names)?) {
            match opened {
                Some(opened) => match self.wanted(source, name, opened) {
                    Ok(Some((Key { content: Content::String(value), expires_ms }, exists))) => {
                        writes.push(async move { (name, self.copy_string(name, value, expires_ms, exists).await) });
                    }
                    unwanted => self.report.finish_key(name, unwanted.map(drop))?,
                },
                None => self.report.finish_key(name, self.copy(source, name))?,
            }
        }
        let written = self.runtime.block_on(join_all(writes));
        written.into_iter().try_for_each(|(name, result)| self.report.finish_key(name, result))
    }

    pub(super) fn verify_all(&self, source: &mut Source<'_>, names: &[Bytes]) -> Result<(), CliError> {
        let mut all = names.iter().zip(self.open_small(source, names)?);
        all.try_for_each(|(name, opened)| self.report.finish_key(name, self.verify(source, name, opened)))
    }

    /// Deals with the keys of the bucket that the source lacks.
    pub(super) fn check_origins(&self, source: &mut Source<'_>, names: &[Bytes]) -> Result<(), CliError> {
        let words = Vec::from_iter(names.iter().map(|name| [b"EXISTS", &name[..]]));
        let mut all = names.iter().zip(source.ask_all(&Vec::from_iter(words.iter().map(|it| &it[..])))?);
        all.try_for_each(|(name, exists)| self.report.finish_key(name, self.check_origin(name, exists)))
    }

    /// Reads the small strings among the keys from the source, and then from the bucket.
    fn open_small(&self, source: &mut Source<'_>, names: &[Bytes]) -> Result<Vec<Option<Opened>>, CliError> {
        let keys = Key::small_strings(source, &self.survey, names, || self.now_ms())?;
        let open = async |(name, key): (&Bytes, Option<Key>)| match key {
            Some(key) => self.query(name, None).await.map(|held| Some((key, held.read))),
            None => Ok(None),
        };
        Ok(self.runtime.block_on(try_join_all(names.iter().zip(keys).map(open)))?)
    }

    /// Begins to read any key. Returns `None` if the source no longer has the key.
    fn open(&self, source: &mut Source<'_>, name: &[u8]) -> Result<Option<Opened>, Problem> {
        let key = Key::open(source, &self.survey, name, || self.now_ms())?;
        key.map(|key| Ok((key, self.ask(name, None)?.read))).transpose()
    }

    /// Copies one key. Problems that the verify pass finds again are not reported here.
    fn copy(&self, source: &mut Source<'_>, name: &[u8]) -> Result<(), Problem> {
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

    fn verify(&self, source: &mut Source<'_>, name: &[u8], opened: Option<Opened>) -> Result<(), Problem> {
        let opened = if opened.is_some() { opened } else { self.open(source, name)? };
        let Some((key, held)) = opened else { return Ok(()) };
        let Compared { difference, lacks } = self.compare(source, name, key.clone(), held.siblings())?;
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

    /// `exists` is the source's reply to `EXISTS`.
    fn check_origin(&self, name: &[u8], exists: Value) -> Result<(), Problem> {
        let exists = match exists {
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
            self.runtime.block_on(self.put(name, Body::Tombstone))?;
        }
        self.report.count(|totals| &mut totals.deleted);
        Ok(())
    }

    /// Returns the key if it must be written, and whether it then replaces a key of the bucket. A dry run only counts
    /// it.
    fn wanted(
        &self,
        source: &mut Source<'_>,
        name: &[u8],
        (key, held): Opened,
    ) -> Result<Option<(Key, bool)>, Problem> {
        let (exists, keeps) = (!held.siblings().is_empty(), self.keeps());
        if exists && (keeps || self.compare(source, name, key.clone(), held.siblings())?.difference.is_none()) {
            return Ok(None);
        }
        if self.is_dry_run {
            self.count_copy(exists);
        }
        Ok((!self.is_dry_run).then_some((key, exists)))
    }

    fn count_copy(&self, has_replaced: bool) {
        self.report.count(|totals| if has_replaced { &mut totals.replaced } else { &mut totals.created });
    }

    fn copy_if_needed(&self, source: &mut Source<'_>, name: &[u8]) -> Result<(), Problem> {
        let Some(opened) = self.open(source, name)? else { return Ok(()) };
        let Some((Key { content, expires_ms }, exists)) = self.wanted(source, name, opened)? else { return Ok(()) };
        match content {
            Content::String(value) => self.runtime.block_on(self.copy_string(name, value, expires_ms, exists)),
            Content::Collection(pages) => {
                let copied = self.copy_pages(source, name, pages, expires_ms);
                if let Err(Problem::NotTaken(..) | Problem::Differs(_)) = copied {
                    // A part must not pass for the whole.
                    self.runtime.block_on(self.put(name, Body::Tombstone))?;
                }
                copied.map(|()| self.count_copy(exists))
            }
        }
    }

    async fn copy_string(
        &self,
        name: &[u8],
        value: Bytes,
        expires_ms: Option<u64>,
        exists: bool,
    ) -> Result<(), Problem> {
        self.put(name, Body::Value(value).expiring(expires_ms)).await.map(|()| self.count_copy(exists))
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
        Ok(self.runtime.block_on(self.query(name, query))?)
    }

    async fn query(&self, name: &[u8], query: Option<&Query>) -> Result<Answered, Failed> {
        let ask = |_| self.bucket.query(name, Vec::from_iter(query.cloned().map(Step::Query))).into_future();
        Ok(self.putter.repeat(ask, Instant::now(), None).await?.0)
    }

    async fn put(&self, name: &[u8], body: Body) -> Result<(), Problem> {
        let bytes = body.value().map_or(0, Bytes::len);
        self.putter.write(self.bucket.write(name, body).at_level(Level::Linearizable), Instant::now(), None).await?;
        self.report.advance(bytes);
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
