//! Replies, and their encoding in RESP2 and RESP3.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_client::{Error, Inapplicable, TransactionError};
use quorate_protocol::paxos::state::number;
use quorate_protocol::replica::Refusal::DiskFull;

use super::parser::WORD_BYTES;
use crate::failure::{Kind, may_be_applied};

/// Most memory of one answer.
pub(super) const REPLY_BYTES_MAX: usize = 32 << 20;

pub(super) const OK: Reply = Reply::Status("OK");
pub(super) const SYNTAX: Refusal = Refusal::new("ERR syntax error");
pub(super) const NO_INTEGER: Refusal = Refusal::new("ERR value is not an integer or out of range");
pub(super) const TOO_LONG: Refusal = Refusal::new("ERR the answer would be larger than 32 MiB: ask for less at a time");

pub(super) type Answer = Result<Reply, Refusal>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Status(&'static str),
    Error(Refusal),
    Integer(i64),
    Bulk(Bytes),
    /// Lines for people.
    Text(String),
    Nil,
    NilArray,
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Map(Vec<(&'static str, Reply)>),
    /// A score, as it is printed.
    Double(String),
    /// Alternating names and values. In RESP3 a map.
    Fields(Vec<Reply>),
    /// Alternating members and scores. In RESP3 a list of pairs.
    Pairs(Vec<Reply>),
    /// Alternating names and values. In RESP2 a list of pairs, and in RESP3 a map.
    Named(Vec<Reply>),
    /// In RESP3 a message that no command has asked for.
    Push(Vec<Reply>),
    /// A status that a script has made.
    Line(String),
    Boolean(bool),
    BigNumber(String),
}

/// An error as the client reads it: a word in capitals, and a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal(Cow<'static, str>);

impl Refusal {
    pub(super) const fn new(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    /// The error of a write of several keys, if one key had this error.
    pub(super) fn of_one_key(self) -> Self {
        format!("UNKNOWN some keys may have been written; one failed: {}", self.0).into()
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.0.starts_with("UNKNOWN")
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.0.contains(&DiskFull.to_string())
    }

    /// Whether no node would take it, now or later.
    pub(super) fn is_invalid(&self) -> bool {
        self.0.starts_with("ERR")
    }

    pub(super) fn arity(command: &str) -> Self {
        format!("ERR wrong number of arguments for '{command}' command").into()
    }
}

impl From<String> for Refusal {
    fn from(text: String) -> Self {
        Self(text.replace(['\r', '\n'], " ").into())
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Of a command on a collection.
impl From<Inapplicable> for Refusal {
    fn from(why: Inapplicable) -> Self {
        Self::new(match why {
            Inapplicable::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            Inapplicable::NotANumber => "ERR hash value is not an integer",
            Inapplicable::Overflow => "ERR increment or decrement would overflow",
            Inapplicable::NoScore => "ERR resulting score is not a number (NaN)",
            Inapplicable::NoSuchKey => "ERR no such key",
            Inapplicable::NoSuchIndex => "ERR index out of range",
            Inapplicable::TooLong => "ERR a command pops at most 1 MiB; not applied: pop fewer entries at a time",
            why => return format!("ERR {why}").into(),
        })
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let word = match Kind::of(&error) {
            Kind::Unknown => &error.op().map_or_else(|| "UNKNOWN".to_owned(), |op| format!("UNKNOWN {op}")),
            Kind::Unavailable => "UNAVAILABLE",
            Kind::Overloaded => "OVERLOADED",
            Kind::Conflict => "CONFLICT",
            Kind::Invalid => "ERR",
            Kind::NotLoggedIn => "NOAUTH",
            Kind::Denied => "NOPERM",
        };
        format!("{word} {error}").into()
    }
}

impl From<TransactionError> for Refusal {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Failed { error, id: Some(id) } if may_be_applied(&error) => {
                format!("UNKNOWN {id} {error}").into()
            }
            TransactionError::Failed { error, .. } => error.into(),
            TransactionError::Inapplicable { why, .. } => why.into(),
            error => format!("CONFLICT {error}").into(),
        }
    }
}

impl Reply {
    pub(super) fn bulk(text: impl ToString) -> Self {
        Self::Bulk(text.to_string().into())
    }

    pub(super) fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    pub(super) fn value(value: Option<Bytes>) -> Self {
        value.map_or(Self::Nil, Self::Bulk)
    }

    /// About how much memory it takes.
    pub(super) fn bytes(&self) -> usize {
        let content = match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Line(text) | Self::Text(text) | Self::BigNumber(text) => text.len(),
            Self::Error(Refusal(text)) => text.len(),

            Self::Map(pairs) => pairs.iter().map(|(_, value)| value.bytes()).sum(),
            _ => self.items().iter().map(Self::bytes).sum(),
        };
        WORD_BYTES / 2 + content
    }

    pub(super) fn encode(&self, is_resp3: bool, out: &mut BytesMut) {
        match self {
            Self::Status(text) => line(b'+', text, out),
            Self::Error(Refusal(text)) => line(b'-', text, out),
            Self::Integer(number) => head(b':', *number, out),
            Self::Bulk(bytes) => counted(b'$', bytes, out),
            Self::Text(text) if is_resp3 => counted(b'=', format!("txt:{text}").as_bytes(), out),
            Self::Text(text) => counted(b'$', text.as_bytes(), out),
            Self::Nil | Self::NilArray if is_resp3 => line(b'_', "", out),
            Self::Nil => head(b'$', -1, out),
            Self::NilArray => head(b'*', -1, out),
            Self::Double(text) if is_resp3 => line(b',', text, out),
            Self::Double(text) => counted(b'$', text.as_bytes(), out),
            Self::Array(_) | Self::Set(_) | Self::Fields(_) | Self::Pairs(_) | Self::Named(_) | Self::Push(_) => {
                self.encode_list(0, is_resp3, out)
            }
            Self::Line(text) => line(b'+', text, out),
            Self::Boolean(holds) if is_resp3 => line(b'#', if *holds { "t" } else { "f" }, out),
            Self::Boolean(holds) => head(b':', u8::from(*holds), out),
            Self::BigNumber(text) if is_resp3 => line(b'(', text, out),
            Self::BigNumber(text) => counted(b'$', text.as_bytes(), out),
            Self::Map(pairs) => {
                let (mark, count) = if is_resp3 { (b'%', pairs.len()) } else { (b'*', 2 * pairs.len()) };
                head(mark, count, out);
                for (name, value) in pairs {
                    counted(b'$', name.as_bytes(), out);
                    value.encode(is_resp3, out);
                }
            }
        }
    }

    /// The items of a list of any form.
    pub(super) fn items(&self) -> &[Self] {
        match self {
            Self::Array(items) | Self::Set(items) | Self::Fields(items) | Self::Pairs(items) => items,
            Self::Named(items) | Self::Push(items) => items,
            _ => &[],
        }
    }

    /// Encodes a list, of which `more` items follow.
    pub(super) fn encode_list(&self, more: usize, is_resp3: bool, out: &mut BytesMut) {
        let count = self.items().len() + more;
        match self {
            Self::Fields(_) | Self::Named(_) if is_resp3 => head(b'%', count / 2, out),
            Self::Named(_) => head(b'*', count / 2, out),
            Self::Push(_) if is_resp3 => head(b'>', count, out),
            Self::Pairs(_) if is_resp3 => head(b'*', count / 2, out),
            Self::Set(_) if is_resp3 => head(b'~', count, out),
            _ => head(b'*', count, out),
        }
        self.encode_items(is_resp3, out);
    }

    pub(super) fn encode_items(&self, is_resp3: bool, out: &mut BytesMut) {
        for (index, item) in self.items().iter().enumerate() {
            if index % 2 == 0 && matches!((self, is_resp3), (Self::Pairs(_), true) | (Self::Named(_), false)) {
                head(b'*', 2, out);
            }
            item.encode(is_resp3, out);
        }
    }
}

fn line(mark: u8, text: &str, out: &mut BytesMut) {
    out.put_u8(mark);
    out.put_slice(text.as_bytes());
    out.put_slice(b"\r\n");
}

fn head(mark: u8, number: impl itoa::Integer, out: &mut BytesMut) {
    line(mark, itoa::Buffer::new().format(number), out);
}

fn counted(mark: u8, bytes: &[u8], out: &mut BytesMut) {
    head(mark, bytes.len(), out);
    out.reserve(bytes.len() + 2);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}

/// An argument or a value that has to be an integer.
pub(super) fn integer(word: &[u8]) -> Result<i64, Refusal> {
    number(word).or(Err(NO_INTEGER))
}

/// An argument that has to be an integer from `least` on.
pub(super) fn at_least(least: u64, word: &[u8], error: &'static str) -> Result<u64, Refusal> {
    number(word).ok().and_then(|it| u64::try_from(it).ok()).filter(|it| *it >= least).ok_or(Refusal::new(error))
}

/// The beginning of an argument, for an error.
pub(super) fn shown(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// An argument that names an option, in lower case.
pub(super) fn option(word: &[u8]) -> String {
    shown(word).to_ascii_lowercase()
}
