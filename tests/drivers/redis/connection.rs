//! A Redis client in the simulated network. It never sends a command twice.

use std::time::Duration;

use quorate_client::NodeId;
use quorate_gateway::import::{Value, encode_command, read_reply};
use quorate_rpc::net::{Network, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::Tally;
use crate::network::Simulated;

pub(crate) struct Connection {
    stream: Stream,
    input: Vec<u8>,
    tally: Tally,
}

/// What a client knows of a command.
#[derive(Debug, PartialEq)]
pub(crate) enum Outcome {
    Answered(Value),
    NotApplied,
    Unknown,
}

impl Connection {
    /// Waits until the node is up.
    pub(crate) async fn open(node: NodeId, tally: &Tally) -> Self {
        loop {
            if let Ok(Ok(stream)) = timeout(Duration::from_secs(1), Simulated.connect(&format!("{node}:6379"))).await {
                return Self { stream, input: Vec::new(), tally: tally.clone() };
            }
            pause(100).await;
        }
    }

    /// Sends commands with semicolons between them, and returns the outcome of the last.
    pub(crate) async fn ask(&mut self, commands: &str) -> Outcome {
        let reply = self.exchange(commands).await.and_then(|mut replies| replies.pop());
        self.outcome(commands.rsplit(';').next().unwrap_or_default(), reply)
    }

    /// Like `ask`, but returns the outcome of each command.
    pub(crate) async fn pipeline(&mut self, commands: &str) -> Vec<Outcome> {
        let mut replies = self.exchange(commands).await.into_iter().flatten();
        commands.split(';').map(|command| self.outcome(command, replies.next())).collect()
    }

    fn outcome(&self, command: &str, reply: Option<Value>) -> Outcome {
        let name = command.split(' ').next().unwrap_or_default();
        let (kind, outcome) = match reply {
            None => ("broken connection".to_owned(), Outcome::Unknown),
            Some(Value::Error(text)) => {
                println!("{} ms: {name}: {text}", now_ms());
                let word = text.split(' ').next().unwrap_or_default();
                assert!(["UNKNOWN", "UNAVAILABLE", "OVERLOADED", "CONFLICT"].contains(&word), "{command}: {text}");
                (format!("error {word}"), if word == "UNKNOWN" { Outcome::Unknown } else { Outcome::NotApplied })
            }
            Some(reply) => (name.to_owned(), Outcome::Answered(reply)),
        };
        *self.tally.borrow_mut().entry(kind).or_default() += 1;
        outcome
    }

    async fn exchange(&mut self, commands: &str) -> Option<Vec<Value>> {
        let (mut output, mut replies) = (Default::default(), Vec::new());
        for command in commands.split(';') {
            encode_command(&Vec::from_iter(command.split(' ').map(str::as_bytes)), &mut output);
        }
        self.stream.write_all(&output).await.ok()?;
        while replies.len() < commands.split(';').count() {
            let mut rest = &self.input[..];
            if let Ok(reply) = read_reply(&mut rest) {
                replies.push(reply);
                self.input = rest.to_vec();
            } else {
                self.stream.read_buf(&mut self.input).await.ok().filter(|bytes| *bytes > 0)?;
            }
        }
        Some(replies)
    }
}

pub(super) fn now_ms() -> u64 {
    turmoil::elapsed().as_millis() as u64
}

pub(crate) async fn pause(ms: u64) {
    // waits for: a moment of the schedule
    sleep(Duration::from_millis(ms)).await;
}
