//! The source of an import: blocking connections to a Redis server.
//!
//! *Upon a connection that was closed*, as servers do with idle ones: connect again, once. A server that has restarted
//! is refused, since it may have lost keys, and its cursors mean something else.

use std::fmt;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_gateway::import::{Url, Value, encode_command, read_reply};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::Import;
use super::survey::Shard;
use super::tls::{SourceTls, advice};
use crate::error::CliError;
use crate::error::exit::Exit;

#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("no Redis server answers at {server}: {source}. Check host and port, and redis:// or rediss:// for TLS")]
    Unreachable { server: String, source: io::Error },
    #[error("no TLS connection to the source: {source}. {}", advice(source))]
    Tls { source: io::Error },
    #[error("--source-authority and the other options for TLS need a source with TLS: write rediss://")]
    NoTls,
    #[error("the source is lost: {source}")]
    Lost { source: io::Error },
    #[error("the source has restarted, or another server has taken its address")]
    Restarted,
    #[error("the source has moved slots between its shards meanwhile, so keys may be missing; let it finish")]
    Resharded,
    #[error("the source refuses the login; give it in the URL or in QUORATE_SOURCE_PASSWORD. It says: {text}")]
    Login { text: String },
    #[error("the source answers: {text}")]
    Refused { text: String },
    #[error("the source does not answer as Redis does")]
    Unexpected,
}

impl From<SourceError> for CliError {
    fn from(error: SourceError) -> Self {
        let exit = match &error {
            SourceError::Unreachable { .. } | SourceError::Tls { .. } | SourceError::Lost { .. } => Exit::Unavailable,
            SourceError::Login { .. } => Exit::Denied,
            SourceError::Refused { text } if text.starts_with("NOPERM") => Exit::Denied,
            SourceError::Refused { text } if text.starts_with("ERR") => Exit::Usage,
            SourceError::NoTls => Exit::Usage,
            _ => Exit::Failure,
        };
        Self::new(exit, error)
    }
}

/// The error for a reply that is not the expected one.
impl From<Value> for SourceError {
    fn from(reply: Value) -> Self {
        match reply {
            Value::Error(text) if text.starts_with("NOAUTH") => Self::Login { text },
            Value::Error(text) => Self::Refused { text },
            _ => Self::Unexpected,
        }
    }
}

/// The settings that all connections to the source share. The server is displayed without its login.
pub(super) struct Server {
    pub(super) url: Url,
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
    /// The server's run id, as the first connection saw it.
    run_id: OnceLock<Option<String>>,
}

trait Transport: Read + Write + Send {}
impl<T: Read + Write + Send> Transport for T {}
type Link = BufReader<Box<dyn Transport>>;

impl Server {
    pub(super) fn new(command: &Import) -> Result<Self, CliError> {
        let mut url: Url = command.source.parse().map_err(CliError::usage)?;
        for (part, name) in [(&mut url.user, "QUORATE_SOURCE_USER"), (&mut url.password, "QUORATE_SOURCE_PASSWORD")] {
            if part.is_empty() {
                *part = std::env::var_os(name).unwrap_or_default().into_encoded_bytes();
            }
        }
        // redis-cli reads `redis://WORD@host` as a password.
        if url.password.is_empty() {
            url.password = std::mem::take(&mut url.user);
        }
        if command.tls != SourceTls::default() && !url.has_tls {
            return Err(SourceError::NoTls.into());
        }
        let tls = url.has_tls.then(|| command.tls.config()).transpose()?;
        Ok(Self { url, tls, timeout: command.give_up_after, run_id: OnceLock::new() })
    }

    /// Another node of the same Redis Cluster, at the address that `CLUSTER NODES` gives. If this node's certificate is
    /// checked for a host name, the other node's is checked for the name that it announces.
    pub(super) fn shard(&self, shard: &Shard) -> Result<Self, SourceError> {
        let (ip, port) = shard.address.rsplit_once(':').ok_or(SourceError::Unexpected)?;
        let needs_name = self.tls.is_some() && self.url.host.parse::<IpAddr>().is_err();
        let host = if (needs_name || ip.is_empty()) && !shard.host.is_empty() { &shard.host } else { ip };
        let (host, port) = (host.to_owned(), port.parse().or(Err(SourceError::Unexpected))?);
        let url = Url { host, port, user: self.url.user.clone(), password: self.url.password.clone(), ..self.url };
        Ok(Self { url, tls: self.tls.clone(), timeout: self.timeout, run_id: OnceLock::new() })
    }

    fn dial(&self) -> io::Result<Link> {
        let mut socket = Err(ErrorKind::NotFound.into());
        for address in (self.url.host.as_str(), self.url.port).to_socket_addrs()? {
            socket = socket.or_else(|_: io::Error| TcpStream::connect_timeout(&address, self.timeout));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        let Some(tls) = &self.tls else { return Ok(BufReader::new(Box::new(socket))) };
        let name = ServerName::try_from(self.url.host.clone()).map_err(io::Error::other)?;
        let tls = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
        Ok(BufReader::new(Box::new(StreamOwned::new(tls, socket))))
    }

    fn connect(&self) -> Result<Link, SourceError> {
        let failed = |source: io::Error| match source.get_ref() {
            _ if self.run_id.get().is_some() => SourceError::Lost { source },
            Some(cause) if cause.is::<rustls::Error>() => SourceError::Tls { source },
            _ if self.tls.is_some() && matches!(source.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                SourceError::Tls { source }
            }
            _ => SourceError::Unreachable { server: self.to_string(), source },
        };
        let mut link = self.dial().map_err(failed)?;
        let mut ask =
            |words: &[&[u8]]| exchange(&mut link, &[words]).map(|mut replies| replies.remove(0)).map_err(failed);
        let login =
            Vec::from_iter([&b"AUTH"[..], &self.url.user, &self.url.password].into_iter().filter(|it| !it.is_empty()));
        if login.len() > 1
            && let Value::Error(text) = ask(&login)?
        {
            return Err(SourceError::Login { text });
        }
        if let Some(database @ 1..) = self.url.database {
            text(ask(&[b"SELECT", database.to_string().as_bytes()])?)?;
        }
        let info = text(ask(&[b"INFO", b"server"])?)?;
        let run_id = field(&info, "run_id");
        if self.run_id.get_or_init(|| run_id.map(str::to_owned)).as_deref() != run_id {
            return Err(SourceError::Restarted);
        }
        // A replica in a cluster serves reads only after this. Other servers may refuse it.
        ask(&[b"READONLY"])?;
        Ok(link)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Url { has_tls, host, port, database, .. } = &self.url;
        let host = if host.contains(':') { &format!("[{host}]") } else { host };
        write!(f, "{}://{host}:{port}/{}", if *has_tls { "rediss" } else { "redis" }, database.unwrap_or(0))
    }
}

/// One connection to the source, which is opened on first use.
pub(super) struct Source<'a> {
    pub(super) server: &'a Server,
    link: Option<Link>,
}

impl<'a> Source<'a> {
    pub(super) fn new(server: &'a Server) -> Self {
        Self { server, link: None }
    }

    pub(super) fn ask(&mut self, words: &[&[u8]]) -> Result<Value, SourceError> {
        self.pipeline([words]).map(|[reply]| reply)
    }

    pub(super) fn pipeline<const N: usize>(&mut self, commands: [&[&[u8]]; N]) -> Result<[Value; N], SourceError> {
        Ok(self.ask_all(&commands)?.try_into().expect("each command has a reply"))
    }

    /// Sends commands together, and returns a reply for each.
    pub(super) fn ask_all(&mut self, commands: &[&[&[u8]]]) -> Result<Vec<Value>, SourceError> {
        match self.link.as_mut().map(|link| exchange(link, commands)) {
            Some(Ok(replies)) => Ok(replies),
            Some(Err(error)) if error.kind() == ErrorKind::TimedOut => Err(error),
            Some(Err(_)) | None => exchange(self.link.insert(self.server.connect()?), commands),
        }
        .map_err(|source| SourceError::Lost { source })
    }

    /// Returns the next page of `SCAN`. A key that is too long to be read is returned as an empty key, which is not
    /// imported either.
    pub(super) fn next_keys(&mut self, cursor: &mut Option<Bytes>) -> Result<Option<Vec<Bytes>>, SourceError> {
        let Some(at) = cursor else { return Ok(None) };
        let (next, keys) = headed(self.ask(&[b"SCAN", at, b"COUNT", b"1500"])?)?;
        *cursor = Some(next).filter(|next| next != "0");
        Ok(Some(list(keys)?.into_iter().map(|key| bytes(key).unwrap_or_default()).collect()))
    }
}

fn exchange(link: &mut Link, commands: &[&[&[u8]]]) -> io::Result<Vec<Value>> {
    let mut out = BytesMut::new();
    commands.iter().for_each(|words| encode_command(words, &mut out));
    let sent = link.get_mut().write_all(&out).and_then(|()| link.get_mut().flush());
    sent.and_then(|()| commands.iter().map(|_| read_reply(link)).collect()).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => ErrorKind::TimedOut.into(),
        ErrorKind::UnexpectedEof => io::Error::other("it has closed the connection"),
        _ => error,
    })
}

/// A field of `INFO`.
pub(super) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

// Each function below converts a reply to one type. If the reply has another type, the error is the reply itself.

pub(super) fn bytes(reply: Value) -> Result<Bytes, Value> {
    if let Value::Bytes(bytes) = reply { Ok(bytes) } else { Err(reply) }
}

pub(super) fn text(reply: Value) -> Result<String, Value> {
    Ok(String::from_utf8_lossy(&bytes(reply)?).into_owned())
}

pub(super) fn number(reply: Value) -> Result<i64, Value> {
    if let Value::Number(number) = reply { Ok(number) } else { Err(reply) }
}

pub(super) fn list(reply: Value) -> Result<Vec<Value>, Value> {
    if let Value::List(items) = reply { Ok(items) } else { Err(reply) }
}

pub(super) fn words(reply: Value) -> Result<Vec<Bytes>, Value> {
    list(reply)?.into_iter().map(bytes).collect()
}

/// Splits a reply of two elements into its head, a cursor or an id, and the value that comes with it.
pub(super) fn headed(reply: Value) -> Result<(Bytes, Value), Value> {
    let [head, rest] = list(reply)?.try_into().map_err(Value::List)?;
    Ok((bytes(head)?, rest))
}
