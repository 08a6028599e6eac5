//! One key of the source, read page by page, in the form in which the store holds that key.

use bytes::Bytes;
use quorate_client::{Collection, Kind};
use quorate_gateway::import::{Value, stream_entry, stream_head};
use quorate_protocol::api::collection::{score, score_text};
use quorate_protocol::api::validate::check_key;
use quorate_protocol::limits::{COMMAND_ENTRIES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::source::{Source, SourceError, bytes, headed, list, number, text, words};
use super::survey::Survey;
use crate::error::CliError;

/// The entries of the first page. Later pages aim at a size in bytes.
const FIRST_PAGE_ENTRIES: usize = 128;
const PAGE_BYTES: usize = 512 << 10;

/// The longest string that is read together with others.
const SMALL_BYTES_MAX: usize = 4 << 10;

/// Why a key is not in the bucket as it is in the source.
pub(super) enum Problem {
    /// The key cannot be imported. The fields are a reason code for programs, and a text for people.
    NotTaken(&'static str, String),
    Differs(&'static str),
    /// The import cannot go on.
    Failed(Box<CliError>),
}

impl From<SourceError> for Problem {
    fn from(error: SourceError) -> Self {
        Self::Failed(Box::new(error.into()))
    }
}

/// The problem of a reply that is not the expected one.
impl From<Value> for Problem {
    fn from(reply: Value) -> Self {
        let is_change = |text: &str| ["WRONGTYPE", "ERR no such key"].iter().any(|it| text.starts_with(it));
        match reply {
            Value::TooLong => Self::NotTaken("value", "a value or an entry has at most 1 MiB".to_owned()),
            Value::Nil => CHANGED,
            Value::Error(text) if is_change(&text) => CHANGED,
            reply => SourceError::from(reply).into(),
        }
    }
}

const CHANGED: Problem = Problem::Differs("it changed at the source while it was read");

#[derive(Clone)]
pub(super) struct Key {
    pub(super) content: Content,
    /// The key's expiry time, in milliseconds since 1970.
    pub(super) expires_ms: Option<u64>,
}

#[derive(Clone)]
pub(super) enum Content {
    String(Bytes),
    Collection(Pages),
}

/// A position in a collection. Pages of a hash, a set or a sorted set may repeat an entry.
#[derive(Clone)]
pub(super) struct Pages {
    pub(super) kind: Kind,
    /// The number of entries that the collection has in the store's form.
    pub(super) len: u64,
    pub(super) stream: Option<Stream>,
    /// The cursor, index or id of the next page.
    next: Option<Bytes>,
    read: u64,
    count: usize,
}

#[derive(Clone)]
pub(super) struct Stream {
    last_id: Bytes,
    pub(super) has_groups: bool,
}

impl Key {
    /// Begins to read a key from the source. Returns `None` if the key no longer exists.
    pub(super) fn open(
        source: &mut Source<'_>,
        survey: &Survey,
        name: &[u8],
        now_ms: impl Fn() -> u64,
    ) -> Result<Option<Self>, Problem> {
        if check_key(name).is_err() {
            return Err(Problem::NotTaken("key", format!("a key has 1 to {KEY_BYTES_MAX} bytes")));
        }
        let [its_type, expiry] = source.pipeline([&[b"TYPE", name], &[ask_expiry(survey), name]])?;
        let (its_type, expiry) = (text(its_type)?, number(expiry)?);
        let expires_ms = expires_ms(survey, expiry, now_ms);
        let mut collection = |kind, length: &[u8]| -> Result<_, Problem> {
            let len = number(source.ask(&[length, name])?)?.unsigned_abs();
            Ok((len > 0).then(|| Content::Collection(Pages::new(kind, len))))
        };
        let content = match its_type.as_str() {
            _ if expiry == -2 => None,
            "none" => None,
            "hash" => collection(Kind::Hash, b"HLEN")?,
            "set" => collection(Kind::Set, b"SCARD")?,
            "zset" => collection(Kind::SortedSet, b"ZCARD")?,
            "list" => collection(Kind::List, b"LLEN")?,
            "stream" => Some(Content::Collection(Pages::of_stream(source, name)?)),
            "string" => {
                // If the string is too long, the source sends only one byte more than the limit.
                let last = VALUE_BYTES_MAX.to_string();
                let [value, exists] =
                    source.pipeline([&[b"GETRANGE", name, b"0", last.as_bytes()], &[b"EXISTS", name]])?;
                (number(exists)? > 0).then_some(Content::String(bytes(value)?))
            }
            other => return Err(Problem::NotTaken("module", format!("Quorate has no type {other:?}"))),
        };
        Ok(content.map(|content| Self { content, expires_ms }))
    }

    /// Reads those of the keys that hold small strings, in one round trip. The others must be [opened](Self::open).
    pub(super) fn small_strings(
        source: &mut Source<'_>,
        survey: &Survey,
        names: &[Bytes],
        now_ms: impl Fn() -> u64,
    ) -> Result<Vec<Option<Self>>, SourceError> {
        let last = SMALL_BYTES_MAX.to_string();
        let words = |name| {
            [vec![&b"TYPE"[..], name], vec![ask_expiry(survey), name], vec![b"GETRANGE", name, b"0", last.as_bytes()]]
        };
        let commands = Vec::from_iter(names.iter().map(|name| &name[..]).flat_map(words));
        let replies = source.ask_all(&Vec::from_iter(commands.iter().map(Vec::as_slice)))?;
        let small = |(name, replies): (&Bytes, &[Value; 3])| match replies {
            // A key that is gone reads as an empty string.
            [Value::Bytes(its_type), Value::Number(expiry @ -1..), Value::Bytes(value)]
                if its_type == "string" && (1..=SMALL_BYTES_MAX).contains(&value.len()) && check_key(name).is_ok() =>
            {
                Some(Self { content: Content::String(value.clone()), expires_ms: expires_ms(survey, *expiry, &now_ms) })
            }
            _ => None,
        };
        Ok(names.iter().zip(replies.as_chunks().0).map(small).collect())
    }
}

/// The command that asks the source for a key's expiry.
fn ask_expiry(survey: &Survey) -> &'static [u8] {
    if survey.tells_expiry { b"PEXPIRETIME" } else { b"PTTL" }
}

/// The expiry time that the reply to [`ask_expiry`] stands for.
fn expires_ms(survey: &Survey, reply: i64, now_ms: impl Fn() -> u64) -> Option<u64> {
    u64::try_from(reply).ok().map(|ms| if survey.tells_expiry { ms } else { now_ms() + ms })
}

impl Pages {
    fn new(kind: Kind, len: u64) -> Self {
        Self { kind, len, stream: None, next: Some("0".into()), read: 0, count: FIRST_PAGE_ENTRIES }
    }

    fn of_stream(source: &mut Source<'_>, name: &[u8]) -> Result<Self, Problem> {
        let info = list(source.ask(&[b"XINFO", b"STREAM", name])?)?;
        let field = |name: &'static str| {
            let pair = info.as_chunks().0.iter().find(|[field, _]| *field == Value::Bytes(name.into()));
            pair.map(|[_, value]| value.clone()).ok_or(SourceError::Unexpected)
        };
        let stream = Stream { last_id: bytes(field("last-generated-id")?)?, has_groups: number(field("groups")?)? > 0 };
        Ok(Self { stream: Some(stream), ..Self::new(Kind::Hash, number(field("length")?)?.unsigned_abs() + 1) })
    }

    /// The words of the next entries, perhaps of none. None at the end.
    pub(super) fn next(&mut self, source: &mut Source<'_>, name: &[u8]) -> Result<Option<Vec<Bytes>>, Problem> {
        let Some(at) = self.next.take() else { return Ok(None) };
        let mut reply = self.ask(source, name, &at)?;
        if reply == Value::TooLong {
            self.count = 1;
            reply = self.ask(source, name, &at)?;
        }
        let mut page = Collection { kind: self.kind, words: self.advance(reply)? };
        for entry in page.words.chunks_mut(self.kind.width()) {
            if entry.len() < self.kind.width() {
                return Err(SourceError::Unexpected.into());
            } else if entry.iter().map(Bytes::len).sum::<usize>() > VALUE_BYTES_MAX + KEY_BYTES_MAX {
                return Err(Value::TooLong.into());
            } else if self.kind == Kind::SortedSet {
                entry[1] = score_text(score(&entry[1]).ok_or(SourceError::Unexpected)?);
            }
        }
        self.read += page.entries().len() as u64;
        self.count = (self.count * PAGE_BYTES / page.bytes().max(1)).clamp(1, COMMAND_ENTRIES_MAX);
        Ok(Some(page.words))
    }

    fn ask(&self, source: &mut Source<'_>, name: &[u8], at: &[u8]) -> Result<Value, SourceError> {
        let (count, last) = (self.count.to_string(), (self.read + self.count as u64 - 1).to_string());
        let (count, last) = (count.as_bytes(), last.as_bytes());
        match (&self.stream, self.kind) {
            (Some(stream), _) => source.ask(&[b"XRANGE", name, at, &stream.last_id, b"COUNT", count]),
            (_, Kind::List) => source.ask(&[b"LRANGE", name, at, last]),
            (_, Kind::Hash) => source.ask(&[b"HSCAN", name, at, b"COUNT", count]),
            (_, Kind::Set) => source.ask(&[b"SSCAN", name, at, b"COUNT", count]),
            (_, Kind::SortedSet) => source.ask(&[b"ZSCAN", name, at, b"COUNT", count]),
        }
    }

    /// Takes the words and the next position from a reply. Does not follow a list or a stream that grows.
    fn advance(&mut self, reply: Value) -> Result<Vec<Bytes>, Problem> {
        if let Some(stream) = &self.stream {
            let head = stream_head(&stream.last_id).ok_or(SourceError::Unexpected)?;
            let mut all = if self.read == 0 { head.to_vec() } else { Vec::new() };
            for entry in list(reply)? {
                let (id, fields) = headed(entry)?;
                let (entry, next) = stream_entry(&id, words(fields)?).ok_or(SourceError::Unexpected)?;
                all.extend(entry);
                self.next = next;
            }
            Ok(all)
        } else if self.kind == Kind::List {
            let all = words(reply)?;
            let next = self.read + all.len() as u64;
            self.next = (!all.is_empty() && next < self.len).then(|| next.to_string().into());
            Ok(all)
        } else {
            let (next, all) = headed(reply)?;
            self.next = Some(next).filter(|next| next != "0");
            Ok(words(all)?)
        }
    }
}

/// Whether any of these fields of a hash expires.
pub(super) fn has_expiring(source: &mut Source<'_>, name: &[u8], piece: &Collection) -> Result<bool, Problem> {
    let count = piece.entries().len().to_string();
    let mut command = vec![&b"HPTTL"[..], name, b"FIELDS", count.as_bytes()];
    command.extend(piece.entries().map(|entry| &entry[0][..]));
    Ok(list(source.ask(&command)?)?.iter().any(|ttl| matches!(ttl, Value::Number(0..))))
}
