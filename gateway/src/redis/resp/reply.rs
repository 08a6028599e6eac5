//! Replies, and their encoding in RESP2 and RESP3.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_protocol::paxos::state::number;

use super::error::{Error, NO_INTEGER};
use super::parser::WORD_BYTES;

/// Most memory of one answer.
pub(crate) const REPLY_BYTES_MAX: usize = 32 << 20;

pub(crate) const OK: Reply = Reply::Status("OK");

pub(crate) type Answer = Result<Reply, Error>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Status(&'static str),
    Error(Error),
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

impl Reply {
    pub(crate) fn bulk(text: impl ToString) -> Self {
        Self::Bulk(text.to_string().into())
    }

    pub(crate) fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    pub(crate) fn value(value: Option<Bytes>) -> Self {
        value.map_or(Self::Nil, Self::Bulk)
    }

    /// Returns the approximate size of the reply in memory.
    pub(crate) fn bytes(&self) -> usize {
        let content = match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Line(text) | Self::Text(text) | Self::BigNumber(text) => text.len(),
            Self::Error(Error::Gateway(_, text) | Error::Verbatim(text)) => text.len(),
            Self::Map(pairs) => pairs.iter().map(|(_, value)| value.bytes()).sum(),
            _ => self.items().iter().map(Self::bytes).sum(),
        };
        WORD_BYTES / 2 + content
    }

    pub(crate) fn encode(&self, is_resp3: bool, out: &mut BytesMut) {
        match self {
            Self::Status(text) => line(b'+', text, out),
            Self::Error(error) => line(b'-', &error.to_string(), out),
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
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::Array(items) | Self::Set(items) | Self::Fields(items) | Self::Pairs(items) => items,
            Self::Named(items) | Self::Push(items) => items,
            _ => &[],
        }
    }

    /// Encodes a list, of which `more` items follow.
    pub(crate) fn encode_list(&self, more: usize, is_resp3: bool, out: &mut BytesMut) {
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

    pub(crate) fn encode_items(&self, is_resp3: bool, out: &mut BytesMut) {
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
pub(crate) fn integer(word: &[u8]) -> Result<i64, Error> {
    number(word).or(Err(NO_INTEGER))
}

/// An argument that has to be an integer from `least` on.
pub(crate) fn at_least(least: u64, word: &[u8], error: &'static str) -> Result<u64, Error> {
    number(word).ok().and_then(|it| u64::try_from(it).ok()).filter(|it| *it >= least).ok_or(Error::invalid(error))
}

/// The beginning of an argument, for an error.
pub(crate) fn shown(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// An argument that names an option, in lower case.
pub(crate) fn option(word: &[u8]) -> String {
    shown(word).to_ascii_lowercase()
}
