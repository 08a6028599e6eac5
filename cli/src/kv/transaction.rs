//! `txn` and `snapshot`: several keys, all or none.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::{Bucket, Commit, Committed, Fate, TransactionError, TransactionId};
use quorate_config::shortened;
use quorate_protocol::Outcome;
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::limits::{TRANSACTION_KEYS_MAX, VALUE_BYTES_MAX};
use serde::Serialize;

use super::change::{ExpectText, ExpectTextError};
use super::fate::{self, FateInWords};
use crate::args::globals::{Globals, Output, connect};
use crate::error::exit::Exit;
use crate::error::{CliError, exit_of};
use crate::input;
use crate::output::json::{KeyFields, SiblingFields};
use crate::output::text::OneLine;
use crate::output::{self, Columns, text};

/// Change several keys atomically.
///
/// Each step is one argument, or one line of standard input if there is none. Quotes keep words together.
/// {n}  check KEY absent|value:TEXT|token:TOKEN
/// {n}  get KEY
/// {n}  put KEY VALUE
/// {n}  put KEY VALUE TTL
/// {n}  del KEY
/// {n}  incr KEY
/// {n}  incr KEY BY
/// {n}  append KEY TEXT
/// {n}  push LOG ENTRY
/// {n}  bucket NAME, for the keys that follow
///
/// A key is checked before it is changed. Exits with 4 if a check does not hold, and with 7 if the outcome is unknown:
/// the error then tells the id for --retry and --outcome.
#[derive(Clone, Debug, Args)]
pub(crate) struct TxnCommand {
    /// The steps.
    #[arg(value_name = "STEP")]
    steps: Vec<Step>,

    /// The bucket that the keys are in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// Retry after an unknown outcome. Give the id from the error, and the same steps. They are applied at most once.
    #[arg(long, value_name = "ID")]
    retry: Option<TransactionId>,

    /// Print the outcome of an earlier transaction, and resolve it if it is undecided. Give its id and the same steps.
    #[arg(long, value_name = "ID", conflicts_with = "retry")]
    outcome: Option<TransactionId>,

    /// Name the transaction, such as `order 17`. For 24 hours, a repeat with this text succeeds and changes nothing.
    #[arg(long, value_name = "TEXT")]
    idempotency_key: Option<String>,

    /// Answer as soon as it is committed, one round earlier. Reads below `linearizable` may not show it yet.
    #[arg(long)]
    no_wait: bool,
}

/// Read several keys at one instant.
#[derive(Clone, Debug, Args)]
pub(crate) struct SnapshotCommand {
    /// The keys: at most 1,024.
    #[arg(value_name = "KEY", required = true)]
    keys: Vec<String>,

    /// The bucket that the keys are in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,
}

/// One step of a transaction, as the user writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Bucket(BucketName),
    Key(String, Action),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Check(ExpectText),
    Get,
    Put(String, Option<Duration>),
    Delete,
    Increment(i64),
    Append(String),
    Push(String),
}

/// The text is no step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StepError {
    #[error(
        "{0:?} is no step; write check KEY EXPECTATION, get KEY, put KEY VALUE [TTL], del KEY, incr KEY [BY], \
         append KEY TEXT, push LOG ENTRY or bucket NAME"
    )]
    Unknown(String),
    #[error(transparent)]
    Expectation(#[from] ExpectTextError),
    #[error(transparent)]
    Words(#[from] input::WordsError),
}

/// A line of standard input is no step. Nothing was sent.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {}", shortened(error))]
struct WrongStep {
    line: u64,
    error: StepError,
}

/// The maximum bytes of steps on standard input: twice the largest value.
const STEPS_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

impl FromStr for Step {
    type Err = StepError;

    fn from_str(line: &str) -> Result<Self, StepError> {
        let unknown = || StepError::Unknown(line.chars().take(80).collect());
        let mut words = input::words(line)?;
        words.first_mut().ok_or_else(unknown)?.make_ascii_lowercase();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let action = match words[..] {
            ["bucket", name] => return name.parse().map(Self::Bucket).ok().ok_or_else(unknown),
            ["check", _, expect] => Action::Check(expect.parse()?),
            ["get", _] => Action::Get,
            ["put", _, value] => Action::Put(value.to_owned(), None),
            ["put", _, value, ttl] if ttl.len() <= 16 => {
                Action::Put(value.to_owned(), Some(humantime::parse_duration(ttl).ok().ok_or_else(unknown)?))
            }
            ["del", _] => Action::Delete,
            ["incr", _] => Action::Increment(1),
            ["incr", _, by] => Action::Increment(by.parse().ok().ok_or_else(unknown)?),
            ["append", _, tail] => Action::Append(tail.to_owned()),
            ["push", _, entry] => Action::Push(entry.to_owned()),
            _ => return Err(unknown()),
        };
        Ok(Self::Key(words[1].to_owned(), action))
    }
}

/// Builds a transaction from `steps`. Also returns its keys, in the order in which they were first named.
pub(crate) fn built(bucket: &Bucket, steps: Vec<Step>) -> Result<(Commit, Vec<(String, Bytes)>), text::InvalidInput> {
    let (mut commit, mut name, mut keys) = (bucket.commit(), bucket.name().to_owned(), Vec::new());
    for step in steps {
        let (key, action) = match step {
            Step::Key(key, action) => (text::key(&key, false)?, action),
            Step::Bucket(next) => {
                (commit, name) = (commit.bucket(next.as_str()), next.to_string());
                continue;
            }
        };
        commit = match action {
            Action::Check(expect) => commit.check(&key, expect.expect(false)?),
            Action::Get => commit.get(&key),
            Action::Put(value, None) => commit.put(&key, value),
            Action::Put(value, Some(ttl)) => commit.put_for(&key, value, ttl),
            Action::Delete => commit.delete(&key),
            Action::Increment(by) => commit.incr(&key, by),
            Action::Append(tail) => commit.append(&key, tail),
            Action::Push(entry) => commit.push(&key, entry),
        };
        let named = (name.clone(), key);
        // The client refuses more keys. Searching among all of them would take quadratic time.
        if keys.len() < TRANSACTION_KEYS_MAX && !keys.contains(&named) {
            keys.push(named);
        }
    }
    Ok((commit, keys))
}

fn steps_of_stdin() -> Result<Vec<Step>, CliError> {
    let unreadable = |source| CliError::Unreadable { path: "standard input".into(), source };
    let (mut steps, mut bytes) = (Vec::new(), 0);
    for (line, text) in (1..).zip(input::lines(std::io::stdin(), STEPS_BYTES_MAX).map_err(unreadable)?) {
        let text = text.map_err(unreadable)?;
        bytes += text.len() + 1;
        if bytes > STEPS_BYTES_MAX {
            let limit = format!("it is larger than the limit of {} MiB", STEPS_BYTES_MAX >> 20);
            return Err(unreadable(std::io::Error::other(limit)));
        }
        if !input::words(&text).is_ok_and(|words| words.is_empty()) {
            steps.push(text.parse().map_err(|error| CliError::usage(WrongStep { line, error }))?);
        }
    }
    Ok(steps)
}

/// Runs `txn`.
pub(crate) async fn txn(command: TxnCommand, globals: &Globals) -> Result<Exit, CliError> {
    let TxnCommand { steps, bucket, retry, outcome, idempotency_key, no_wait } = command;
    let steps = if steps.is_empty() { steps_of_stdin()? } else { steps };
    let only_reads = steps.iter().all(|step| matches!(step, Step::Key(_, Action::Get)));
    let unsent = if retry.or(outcome).is_some() { Outcome::Unknown } else { Outcome::NotApplied };
    let client = connect(globals, Some(unsent)).await?;
    let (commit, keys) = built(&client.bucket(bucket.as_str()), steps).map_err(CliError::usage)?;
    let commit = idempotency_key.iter().fold(commit, Commit::idempotency_key);
    let commit = if no_wait { commit } else { commit.until_written() };
    if let Some(id) = outcome {
        let fate = commit.outcome(id).await?;
        let told = match fate {
            Fate::Applied { .. } => "applied",
            Fate::NotApplied(_) => "not_applied",
            Fate::Unknown(_) => "unknown",
        };
        match globals.output {
            Output::Json => {
                output::print_json(&serde_json::json!({"outcome": "ok", "transaction": id.to_string(), "fate": told}))?
            }
            Output::Table | Output::Raw => output::print(FateInWords(&fate))?,
        }
        return Ok(fate::exit(&fate));
    }
    let committed = retry.into_iter().fold(commit, Commit::retry).await.map_err(failed)?;
    let answers = Answers { committed, keys };
    let has_siblings = answers.each().any(|(committed, _, key)| committed.siblings(key).is_some_and(|it| it.len() > 1));
    match globals.output {
        Output::Json => output::print_json(&answers.fields())?,
        Output::Table | Output::Raw => output::print(answers)?,
    }
    // After a write, any other code than 0 would say that the write has failed.
    Ok(if has_siblings && only_reads && globals.output != Output::Json { Exit::Siblings } else { Exit::Ok })
}

/// Runs `snapshot`.
pub(crate) async fn snapshot(command: SnapshotCommand, globals: &Globals) -> Result<Exit, CliError> {
    let steps = command.keys.into_iter().map(|key| Step::Key(key, Action::Get)).collect();
    txn(
        TxnCommand { steps, bucket: command.bucket, retry: None, outcome: None, idempotency_key: None, no_wait: false },
        globals,
    )
    .await
}

/// The error of a transaction with an unknown outcome: the whole transaction may have been applied.
#[derive(Debug, thiserror::Error)]
#[error(
    "{error}\n  the same steps with `--retry {id}` apply it once; with `--outcome {id}` they say what became of it"
)]
struct InDoubt {
    error: quorate_client::Error,
    id: TransactionId,
}

pub(crate) fn failed(error: TransactionError) -> CliError {
    match error {
        TransactionError::Failed { error, id: Some(id) } => CliError::new(exit_of(&error), InDoubt { error, id }),
        TransactionError::Failed { error, id: None } if error.outcome() == Outcome::NotApplied => error.into(),
        TransactionError::Failed { error, id: None } => CliError::new(exit_of(&error), error),
        TransactionError::Inapplicable { why: quorate_client::Inapplicable::Siblings, .. } => {
            CliError::new(Exit::Siblings, error)
        }
        TransactionError::Conflict { .. } | TransactionError::Inapplicable { .. } => {
            CliError::new(Exit::CasConflict, error)
        }
        error => CliError::new(Exit::Unavailable, error),
    }
}

/// The results of a transaction's writes and reads, by key.
pub(crate) struct Answers {
    pub(crate) committed: Committed,
    pub(crate) keys: Vec<(String, Bytes)>,
}

#[derive(Serialize)]
struct CommittedFields {
    outcome: &'static str,
    transaction: String,
    keys: Vec<AnswerFields>,
}

#[derive(Serialize)]
struct AnswerFields {
    bucket: String,
    #[serde(flatten)]
    key: KeyFields,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    siblings: Option<Vec<SiblingFields>>,
}

impl Answers {
    fn each(&self) -> impl Iterator<Item = (Committed, &String, &Bytes)> {
        self.keys.iter().map(|(bucket, key)| (self.committed.clone().bucket(bucket), bucket, key))
    }

    fn fields(&self) -> CommittedFields {
        let keys = self.each().map(|(committed, bucket, key)| AnswerFields {
            bucket: bucket.clone(),
            key: KeyFields::new(key),
            token: committed.token(key).map(|token| token.to_string()),
            number: committed.number(key),
            siblings: committed.siblings(key).map(|siblings| siblings.iter().map(SiblingFields::from).collect()),
        });
        CommittedFields { outcome: "ok", transaction: self.committed.id().to_string(), keys: keys.collect() }
    }
}

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Columns::new(&["key", "result", "token"]);
        for (committed, _, key) in self.each() {
            let result = match (committed.number(key), committed.siblings(key)) {
                (Some(number), _) => number.to_string(),
                (_, Some([])) => "(no value)".to_owned(),
                (_, Some([only])) => OneLine(&super::readable(only)).to_string(),
                (_, Some(siblings)) => format!("({} siblings)", siblings.len()),
                (None, None) => "ok".to_owned(),
            };
            table.row([
                OneLine(key).to_string(),
                result,
                committed.token(key).map_or(String::new(), |it| it.to_string()),
            ]);
        }
        table.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_read_with_their_quotes_and_wrong_ones_are_refused() {
        let put = Action::Put("two words".to_owned(), Some(Duration::from_secs(30)));
        assert_eq!("put 'a b' \"two words\" 30s".parse(), Ok(Step::Key("a b".to_owned(), put)));
        assert_eq!("incr a -5".parse(), Ok(Step::Key("a".to_owned(), Action::Increment(-5))));
        for wrong in ["", "put a", "put a two words", "incr a x", "check a 5", "get 'a", "bucket A"] {
            assert!(wrong.parse::<Step>().is_err(), "{wrong}");
        }
    }
}
