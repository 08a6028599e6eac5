//! A connection that speaks RESP2, the protocol of Redis, with one command at a time.

use std::io;

use futures::future::BoxFuture;
use quorate_rpc::net::{Network, Stream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};

use crate::compare::store::request::{Endpoint, Login};
use crate::compare::store::{CallError, REPLY_BYTES_MAX};

/// Deepest nesting of lists in a reply.
const DEPTH_MAX: usize = 8;
/// Errors with which a server rejects a command before it runs.
const REFUSALS: [&str; 7] = ["READONLY", "LOADING", "MASTERDOWN", "NOREPLICAS", "NOPERM", "OOM", "MISCONF"];
pub(super) const NOT_RESP: CallError = CallError::Protocol { expected: "that of Valkey or Redis" };

/// A RESP2 reply. Numbers are kept as text.
#[derive(Debug)]
pub(super) enum Value {
    Nil,
    Text(String),
    List(Vec<Value>),
}

impl Value {
    pub(super) fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub(super) fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { &[] }
    }

    /// The text after a name, in a list of names and values.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.items().chunks(2).find(|pair| pair[0].text() == Some(name))?.get(1)?.text()
    }
}

pub(super) struct Connection(Take<BufReader<Stream>>);

impl Connection {
    /// Connects, logs in, and selects the database.
    pub(super) async fn open(network: &dyn Network, endpoint: &Endpoint) -> Result<Self, CallError> {
        let mut connection = Self(BufReader::new(network.connect(&endpoint.address).await?).take(0));
        if let Some(Login { user, password }) = &endpoint.login {
            let user = if user.is_empty() { "default" } else { user };
            connection.ask(&["AUTH", user, password]).await?;
        }
        if !endpoint.path.is_empty() {
            connection.ask(&["SELECT", &endpoint.path]).await?;
        }
        Ok(connection)
    }

    pub(super) async fn ask(&mut self, words: &[&str]) -> Result<Value, CallError> {
        let mut command = format!("*{}\r\n", words.len());
        command.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
        self.0.get_mut().write_all(command.as_bytes()).await?;
        self.0.get_mut().flush().await?;
        self.0.set_limit(REPLY_BYTES_MAX as u64);
        match self.read(0).await {
            // A server that does not know a command quotes its arguments.
            Err(CallError::Failed { .. }) if words[0] == "AUTH" => Err(NOT_RESP),
            reply => reply,
        }
    }

    fn read(&mut self, depth: usize) -> BoxFuture<'_, Result<Value, CallError>> {
        Box::pin(async move {
            let mut line = Vec::new();
            if self.0.read_until(b'\n', &mut line).await? == 0 {
                return Err(io::Error::other("it closed the connection").into());
            }
            let [kind, rest @ .., b'\r', b'\n'] = &line[..] else { return Err(NOT_RESP) };
            let rest = String::from_utf8_lossy(rest).into_owned();
            match (kind, rest.parse::<usize>()) {
                (b'+' | b':', _) => Ok(Value::Text(rest)),
                (b'-', _) => Err(error(rest)),
                (b'$' | b'*', _) if rest == "-1" => Ok(Value::Nil),
                (b'$', Ok(length @ ..REPLY_BYTES_MAX)) => {
                    let mut bytes = vec![0; length + 2];
                    self.0.read_exact(&mut bytes).await?;
                    Ok(Value::Text(String::from_utf8_lossy(&bytes[..length]).into_owned()))
                }
                (b'*', Ok(length)) if depth < DEPTH_MAX => {
                    let mut items = Vec::new();
                    for _ in 0..length {
                        items.push(self.read(depth + 1).await?);
                    }
                    Ok(Value::List(items))
                }
                _ => Err(NOT_RESP),
            }
        })
    }
}

fn error(words: String) -> CallError {
    match words.split(' ').next().unwrap_or_default() {
        code @ ("NOAUTH" | "WRONGPASS") => CallError::Login { words: code.to_owned(), variable: "REDISCLI_AUTH" },
        code if REFUSALS.contains(&code) => CallError::Refused { words },
        _ => CallError::Failed { words },
    }
}
