//! `get`, `put`, `del`, `siblings`, `cas`, `incr`, `expire`, `persist`, `ttl`, `outcome`: one request about one key.
//!
//! Many keys at once: `batch.rs`, `scan.rs`. Whenever they change: `watch.rs`, `feed.rs`. A command that runs while it
//! holds a lock: `lock.rs`. Several keys, all or none: `transaction.rs`. A log: `log.rs`.
//!
//! - *Upon a wrong key, value, level, context or session*: exit 2, and nothing was sent.
//! - *Upon a key without a value*: exit 3.
//! - *Upon several siblings*: a plain read fails (5). `siblings` and JSON list them.
//!   As raw bytes they could not be told apart: none is printed then, and it is a failure.
//! - *Upon a cas that found something else*: exit 4; what was there is printed.
//! - *Upon too few replicas*: exit 6 if nothing was applied, 7 if that is not known.
//! - *Upon an unknown outcome of a write*: the error shows the command that retries the write under its operation id,
//!   and the command that settles it.
//! - *Upon an answer that cannot be printed, or a session that cannot be saved*: say on stderr what was done, and then
//!   what has failed; exit 1.
//!
//! A session (`--session FILE`) is read from its file before the request and written back after an answer, so that a
//! script of single commands reads its own writes. Two commands that use one file at the same time are two sessions, of
//! which the last to end is kept.

use bytes::Bytes;
use clap::Args;
use quorate_client::{Bucket, Change, Client, Error, OpId, Receipt};
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::{Access, Level, Outcome};

use crate::args::globals::{Globals, Output, connect, note_empty_region};
use crate::args::level;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::output::explain::Request;
use crate::output::{explain, text};

mod batch;
mod call;
mod change;
mod entries;
mod expiry;
mod fate;
mod feed;
mod lock;
mod log;
mod read;
mod scan;
mod session;
mod transaction;
mod watch;
mod write;

pub(crate) use batch::{Mget, Mput, mget, mput};
pub(crate) use call::{CallCommand, call, said_lines, value_line};
pub(crate) use change::{CasCommand, ExpectText, Found, IncrCommand, cas, incr};
pub(crate) use entries::{EntriesCommand, entries, readable};
pub(crate) use expiry::{ExpireCommand, PersistCommand, TtlCommand, expire, expires_in, left, persist, ttl};
pub(crate) use fate::{FateInWords, OutcomeCommand, outcome};
pub(crate) use feed::{FeedCommand, feed};
pub(crate) use lock::{LockCommand, lock};
pub(crate) use log::{LogCommand, log};
pub(crate) use read::{Get, Siblings, get, siblings};
pub(crate) use scan::{CountCommand, Keys, Scan, Wanted, count, keys, scan};
use session::SessionFile;
pub(crate) use transaction::{SnapshotCommand, TxnCommand, snapshot, txn};
pub(crate) use watch::{WatchCommand, watch};
pub(crate) use write::{Del, Put, WriteOptions, del, put};

/// What reads and plain writes can be told.
#[derive(Clone, Debug, Args)]
pub(crate) struct Target {
    #[command(flatten)]
    place: KeyOptions,

    /// How many replicas must take part [default: the bucket's own level].
    #[arg(long, value_name = "LEVEL", long_help = level::help(level::BUCKETS_OWN))]
    level: Option<Level>,
}

/// What all requests about a key can be told.
#[derive(Clone, Debug, Args)]
pub(crate) struct KeyOptions {
    /// The key: 1 to 1024 bytes, as text.
    key: String,

    /// The key is given as base64.
    #[arg(long)]
    key_base64: bool,

    /// The bucket the key is in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// Keep a session in this file, which is created if necessary: reads show the session's writes and never go
    /// back.
    #[arg(long, value_name = "FILE")]
    session: Option<std::path::PathBuf>,

    /// Print on stderr what each replica did.
    #[arg(long)]
    explain: bool,
}

/// The options that make the repeat of a write safe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct Repeat {
    /// Retry after an unknown outcome. Give the id from the error, and the same arguments. At `any`, `one` and `rXwY`,
    /// a value that was replaced meanwhile may return.
    #[arg(long, value_name = "OP-ID")]
    pub(crate) op_id: Option<OpId>,

    /// Name the write, such as `order 17`. For 24 hours, a repeat with this text is answered and not applied again.
    #[arg(long, value_name = "TEXT")]
    pub(crate) idempotency_key: Option<String>,
}

impl Repeat {
    pub(crate) fn applied_to<T>(&self, change: Change<T>) -> Change<T> {
        self.op_id.into_iter().fold(self.idempotency_key.iter().fold(change, Change::idempotency_key), Change::op_id)
    }
}

/// Returns the outcome of a write that has not been sent yet. If the write retries an earlier operation, that operation
/// may have been applied.
fn unsent(goes_on_with: Option<OpId>) -> Option<Outcome> {
    Some(if goes_on_with.is_some() { Outcome::Unknown } else { Outcome::NotApplied })
}

/// A validated key, and the connection to its bucket.
struct Prepared {
    key: Bytes,
    bucket: Bucket,
    session: Option<SessionFile>,
    client: Client,
    explain: bool,
    /// Whether the answer shows the operation id, so that the operation may be sent again under that id.
    names_operation: bool,
}

impl Target {
    async fn prepare(&self, globals: &Globals, outcome: Option<Outcome>) -> Result<Prepared, CliError> {
        self.place.prepare(self.level, globals, outcome).await
    }
}

impl KeyOptions {
    /// Checks everything that can be checked locally, then connects. `outcome` means the same as in [`connect`].
    async fn prepare(
        &self,
        level: Option<Level>,
        globals: &Globals,
        outcome: Option<Outcome>,
    ) -> Result<Prepared, CliError> {
        let key = text::key(&self.key, self.key_base64).map_err(CliError::usage)?;
        let session = self.session.as_deref().map(SessionFile::open).transpose()?;
        if let Some(file) = &session {
            // A file that cannot be written is found out before the request, not after it was done.
            file.save()?;
        }
        let client = connect(globals, outcome).await?;
        let mut bucket = client.bucket(self.bucket.as_str());
        if let Some(level) = level {
            note_empty_region(&client, level.region());
            bucket = bucket.at_level(level);
        }
        if let Some(file) = &session {
            bucket = bucket.session(file.session());
        }
        let names_operation = globals.output == Output::Json;
        Ok(Prepared { key, bucket, session, client, explain: self.explain, names_operation })
    }
}

impl Prepared {
    /// Prints the explanation of a finished request, if `--explain` asks for it, and returns the request's result.
    fn answer<T>(
        &self,
        operation: &'static str,
        access: Access,
        result: Result<T, Error>,
        receipt: impl Fn(&T) -> &Receipt,
    ) -> Result<T, CliError> {
        if self.explain {
            output::note(self.story(operation, access, result.as_ref().map(receipt)).trim_end());
        }
        result.map_err(CliError::from)
    }

    fn explain_staleness(&self, read: &quorate_client::Read) {
        if let Some(how) = read.staleness().filter(|_| self.explain) {
            output::note(format_args!("  {} {how}", read.receipt().coordinator));
        }
    }

    /// Ends a command that got an answer, whether or not the answer could be printed. Saves the session, if there is
    /// one, and lets the nodes forget the request, unless the user has its operation id and might send it again.
    async fn end(&self, done: &str, printed: Result<(), CliError>, exit: Exit) -> Result<Exit, CliError> {
        let kept = self.session.as_ref().map_or(Ok(()), SessionFile::save);
        if !self.names_operation {
            self.client.clone().close().await;
        }
        match printed {
            Err(error) if error.is_closed_pipe() => Err(error),
            printed => Ok(ended(done, printed, kept, exit)),
        }
    }

    fn story(&self, operation: &'static str, access: Access, result: Result<&Receipt, &Error>) -> String {
        let partitions = self.client.topology().ring.partitions;
        let request = Request { operation, access, bucket: self.bucket.name(), key: &self.key, partitions };
        match result {
            Ok(receipt) => explain::answered(&self.client.regions(), &request, receipt),
            Err(error) => explain::failed(&self.client.regions(), &request, error.operation().level, error),
        }
    }
}

/// Returns the exit code of a command that has `done` something, given whether its answer was `printed` and its session
/// `kept`.
fn ended(done: &str, printed: Result<(), CliError>, kept: Result<(), CliError>, mut exit: Exit) -> Exit {
    for (result, failed) in [(printed, "the answer could not be printed"), (kept, "the session could not be kept")] {
        if let Err(error) = result {
            let why = [vec![error.to_string()], error.causes()].concat().join(": ");
            output::error(format_args!("{done}, but {failed}: {why}"));
            exit = Exit::Failure;
        }
    }
    exit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stored write is not denied, and yet the script learns that its session has not seen the write.
    #[test]
    fn an_answer_without_its_session_is_a_failure_and_no_error() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = SessionFile::open(&directory.path().join("session")).expect("begun");
        assert_eq!(ended("stored", Ok(()), file.save(), Exit::Ok), Exit::Ok);
        directory.close().expect("removed");
        assert_eq!(ended("stored", Ok(()), file.save(), Exit::Ok), Exit::Failure);
    }
}
