//! What `quorate import` must know of Redis: its URLs, its replies in RESP2, and how the store holds a stream.

use std::io::{self, BufRead, ErrorKind, Read};
use std::str::FromStr;

use bytes::{Bytes, BytesMut};
use percent_encoding::percent_decode_str;
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::paxos::state::number;

use crate::redis::resp::{REPLY_BYTES_MAX, Reply, WORD_BYTES};
pub use crate::redis::{stream_entry, stream_head};

const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 8;

/// `redis[s]://[[user]:password@]host[:port][/database]`.
#[derive(Clone)]
pub struct Url {
    /// Whether the URL begins with `rediss`.
    pub has_tls: bool,
    /// The user name, which is empty for the default user.
    pub user: Vec<u8>,
    /// The password, which is empty if the URL has none.
    pub password: Vec<u8>,
    /// The host name or address, without brackets.
    pub host: String,
    /// The port: 6379 unless the URL names one.
    pub port: u16,
    /// The number for `SELECT`.
    pub database: Option<u32>,
}

/// The text is no [`Url`]. The error does not repeat it, since it may hold a password.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the source {0}; write redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS")]
pub struct InvalidUrl(&'static str);

impl FromStr for Url {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let (has_tls, rest) = match text.trim().split_once("://") {
            Some(("redis" | "valkey", rest)) => (false, rest),
            Some(("rediss" | "valkeys", rest)) => (true, rest),
            _ => return Err(InvalidUrl("is no Redis URL (`quorate load` reads files)")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if rest.contains('?') {
            return Err(InvalidUrl("takes no options behind a question mark"));
        }
        let login: [&str; 2] = login.split_once(':').unwrap_or((login, "")).into();
        let [user, password] = login.map(|it| percent_decode_str(it).collect());
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = (!database.is_empty()).then(|| database.parse()).transpose();
        let database = database.or(Err(InvalidUrl("has a database that is no number")))?;
        let (host, port) = address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, "6379"));
        let port = port.parse().or(Err(InvalidUrl("has a port that is no number up to 65535")))?;
        let host = match host.strip_prefix('[') {
            Some(host) => host.strip_suffix(']'),
            None => Some(host).filter(|host| !host.contains(':')),
        };
        let host = host.filter(|host| !host.is_empty()).ok_or(InvalidUrl("names no host"))?.to_owned();
        Ok(Self { has_tls, user, password, host, port, database })
    }
}

/// A reply of a Redis server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// No value, or no list.
    Nil,
    /// An integer.
    Number(i64),
    /// A string or a status.
    Bytes(Bytes),
    /// An array.
    List(Vec<Value>),
    /// An error.
    Error(String),
    /// A string above 1 MiB or an array above 32 MiB, which was skipped.
    TooLong,
}

/// Appends a command.
pub fn encode_command(words: &[&[u8]], out: &mut BytesMut) {
    Reply::Array(words.iter().map(|word| Reply::Bulk(Bytes::copy_from_slice(word))).collect()).encode(false, out);
}

/// Reads one reply, in bounded memory.
///
/// # Errors
/// An I/O error of the input, or [`ErrorKind::InvalidData`] for a malformed reply.
pub fn read_reply(input: &mut dyn BufRead) -> io::Result<Value> {
    read(input, DEPTH_MAX, &mut 0)
}

fn read(input: &mut dyn BufRead, depth_left: usize, bytes: &mut usize) -> io::Result<Value> {
    let line = read_line(input)?;
    let (mark, text) = line.split_first().ok_or_else(malformed)?;
    *bytes = bytes.saturating_add(WORD_BYTES + text.len());
    Ok(match (mark, number(text)) {
        (b'+', _) => Value::Bytes(Bytes::copy_from_slice(text)),
        (b'-', _) => Value::Error(String::from_utf8_lossy(text).replace(char::is_control, " ")),
        (b':', Ok(number)) => Value::Number(number),
        (b'$' | b'*', Ok(-1)) => Value::Nil,
        (b'$', Ok(length @ 0..)) => {
            let value = if length > VALUE_BYTES_MAX as i64 {
                io::copy(&mut input.take(length.unsigned_abs()), &mut io::sink())?;
                Value::TooLong
            } else {
                let mut word = vec![0; length as usize];
                input.read_exact(&mut word)?;
                *bytes = bytes.saturating_add(word.len());
                Value::Bytes(word.into())
            };
            read_line(input)?.is_empty().then_some(value).ok_or_else(malformed)?
        }
        (b'*', Ok(count @ 0..)) if depth_left > 0 => {
            let mut items = Vec::new();
            for _ in 0..count {
                let item = read(input, depth_left - 1, bytes)?;
                items.extend((*bytes <= REPLY_BYTES_MAX).then_some(item));
            }
            if *bytes <= REPLY_BYTES_MAX { Value::List(items) } else { Value::TooLong }
        }
        _ => return Err(malformed()),
    })
}

fn read_line(input: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    if input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    line.truncate(line.strip_suffix(b"\r\n").ok_or_else(malformed)?.len());
    Ok(line)
}

fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "its answer is not in the Redis protocol")
}

/// For fuzzing: reads the bytes as a URL, and as replies. Returns how many replies there were.
#[doc(hidden)]
pub fn read_any_reply(mut bytes: &[u8]) -> usize {
    let _any = String::from_utf8_lossy(bytes).parse::<Url>();
    std::iter::from_fn(|| read_reply(&mut bytes).ok()).count()
}
