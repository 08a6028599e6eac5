//! `quorate import`: copies a database of a running Redis server into a bucket.
//!
//! **Promise.** The import only reads the source. The exit code is 0 only if the import has read every key on both
//! sides after the copy, and found them equal.
//!
//! An import makes three passes: it copies the source's keys, verifies them, and asks the source for each key of the
//! bucket. In each pass, one thread lists the keys, and workers, each with a [`source`] connection, take one [`key`] at
//! a time. An import keeps no state: a further run finds the missing keys by comparing.
//!
//! **Caveat.** The copy is no snapshot. A change behind the verification is not noticed.

mod key;
mod report;
mod source;
mod survey;
mod target;
mod tls;

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures::TryStreamExt;
use quorate_protocol::{BucketName, Level, Outcome};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use self::report::Report;
use self::source::{Server, Source};
use self::survey::{Shard, Survey};
use self::target::Target;
use crate::args::globals::{Globals, connect};
use crate::bulk::put::Putter;
use crate::error::CliError;
use crate::error::exit::Exit;

/// Most groups of keys that wait for one worker.
const QUEUE_MAX: usize = 32;

/// Most keys that a worker takes at a time.
const GROUP_MAX: usize = 64;

/// Copy a Redis or Valkey database.
///
/// It copies from the running server into a bucket, with types and expiry, and verifies the copy.
///
/// It only reads the source. Stop the source's writers first, or run it again with --existing mirror once they have
/// stopped. Exits with 1 if it could not copy something, and with 9 if the bucket differs from the source.
#[derive(Clone, Debug, Args)]
pub(crate) struct Import {
    /// `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]`, or `rediss://` for TLS. The login may also be in
    /// `QUORATE_SOURCE_USER` and `QUORATE_SOURCE_PASSWORD`.
    #[arg(value_name = "URL")]
    source: String,

    /// The bucket to copy into.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// What becomes of the keys that the bucket holds.
    #[arg(long, value_enum, default_value = "refuse")]
    existing: Existing,

    /// Which shards of a Redis Cluster to copy [default: that of the URL, and the others count as not taken].
    #[arg(long, value_enum)]
    shards: Option<Shards>,

    /// Count the keys that would be created, replaced and deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    tls: tls::SourceTls,

    /// How many connections read the source. Each copies one key at a time, or up to 64 small strings.
    #[arg(long, value_name = "COUNT", default_value_t = 24, value_parser = clap::value_parser!(u16).range(1..=256))]
    concurrency: u16,

    /// How long the source may be silent, and how long a request to the cluster is tried again.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = crate::args::globals::timeout)]
    give_up_after: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Existing {
    /// The bucket must be empty.
    Refuse,
    /// They stay as they are.
    Keep,
    /// Those that differ from the source's are replaced. The others stay.
    Replace,
    /// As replace, and those that the source lacks are deleted.
    Mirror,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Shards {
    /// One after the other, at the addresses that the source names.
    All,
    /// Only that of the URL. The keys of the others stay as they are.
    This,
}

#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error(
        "the bucket {0} is not empty; nothing was copied. Choose another --bucket, or say what becomes of its keys: \
         --existing keep, replace or mirror. `--existing replace` goes on with an import that was stopped"
    )]
    NotEmpty(BucketName),
    #[error("the source is empty, so --existing mirror would delete all keys; `quorate bucket clear` does that")]
    MirrorOfNothing,
    #[error("the source is a Quorate node; copy from it with `quorate dump` and `quorate load`")]
    Quorate,
    #[error("the source is a replica that has lost its master, so its keys may be stale; name the master")]
    StaleReplica,
    #[error(
        "the source is moving a slot between its shards, so keys would be missed; nothing was copied. Let it finish, \
         or mend it with `valkey-cli --cluster fix`"
    )]
    Resharding,
}

/// Runs `import`.
pub(crate) async fn run(command: Import, globals: &Globals) -> Result<Exit, CliError> {
    let server = Server::new(&command)?;
    let mut source = Source::new(&server);
    let survey = Survey::of(&mut source)?;
    let others = survey.other_shards.iter().filter(|_| command.shards == Some(Shards::All));
    let others = others.map(|shard| server.shard(shard)).collect::<Result<Vec<_>, _>>()?;
    let surveys = others.iter().map(|shard| Survey::of(&mut Source::new(shard))).collect::<Result<Vec<_>, _>>()?;
    let is_empty = survey.keys == 0 && surveys.iter().all(|it| it.keys == 0);
    let client = connect(globals, Some(Outcome::NotApplied)).await?;
    let bucket = client.bucket(command.bucket.as_str()).at_level(Level::Quorum);
    let holds_keys = bucket.keys().limit(1).count().await? > 0;
    match command.existing {
        Existing::Refuse if holds_keys => return Err(CliError::usage(Refused::NotEmpty(command.bucket))),
        Existing::Mirror if holds_keys && is_empty => return Err(CliError::usage(Refused::MirrorOfNothing)),
        _ => {}
    }
    survey::note_clock(&mut source, bucket.now())?;
    let putter = Putter {
        client: client.clone(),
        bucket: command.bucket.as_str().into(),
        level: None,
        give_up_after: command.give_up_after,
        stop: CancellationToken::new(),
    };
    let report = Report::new(server.to_string(), command.bucket.to_string(), command.dry_run);
    let not_taken = BTreeSet::from_iter(surveys.iter().chain([&survey]).flat_map(|it| &it.not_taken));
    not_taken.into_iter().for_each(|(reason, text)| report.name(None, reason, text));
    for Shard { address, .. } in survey.other_shards.iter().filter(|it| it.has_slots && command.shards.is_none()) {
        report.name(None, "shard", &format!("the shard at {address}; give --shards all, or --shards this for each"));
    }
    let (existing, is_dry_run, runtime) = (command.existing, command.dry_run, Handle::current());
    let mut target = Target { putter, bucket, existing, is_dry_run, runtime, survey, report };
    let ended = tokio::task::block_in_place(|| {
        passes(&target, &mut source, command.concurrency)?;
        let mut done = Vec::new();
        for (shard, survey) in others.iter().zip(surveys) {
            done.push(std::mem::replace(&mut target.survey, survey));
            passes(&target, &mut Source::new(shard), command.concurrency)?;
        }
        // A key that has moved to a shard that was done is in no pass.
        let mut shards = [&server].into_iter().chain(&others).zip(done.iter().chain([&target.survey]));
        Ok::<_, CliError>(shards.try_for_each(|(shard, survey)| survey.check_slots(&mut Source::new(shard)))?)
    });
    client.close().await;
    target.report.print(ended.err(), globals.output)
}

fn passes(target: &Target, source: &mut Source<'_>, concurrency: u16) -> Result<(), CliError> {
    let mut workers: Vec<_> = (0..concurrency).map(|_| Source::new(source.server)).collect();
    let all = [("keys copied", Target::copy_all as Work), ("keys verified", Target::verify_all)];
    for (what, work) in all.into_iter().take(if target.is_dry_run { 1 } else { 2 }) {
        target.report.begin(what, Some(target.survey.keys));
        let mut cursor = Some(Bytes::from("0"));
        pass(target, &mut workers, work, &mut || Ok(source.next_keys(&mut cursor)?))?;
    }
    target.report.begin("keys of the bucket checked", None);
    let mut keys = target.bucket.keys().stream().try_chunks(8 * GROUP_MAX);
    let mut next = || Ok(target.runtime.block_on(keys.try_next()).map_err(|failed| failed.1)?);
    pass(target, &mut workers, Target::check_origins, &mut next)
}

type Work = fn(&Target, &mut Source<'_>, &[Bytes]) -> Result<(), CliError>;

/// Does the work on all keys, or until the first failure.
fn pass(
    target: &Target,
    workers: &mut [Source<'_>],
    work: Work,
    next: &mut dyn FnMut() -> Result<Option<Vec<Bytes>>, CliError>,
) -> Result<(), CliError> {
    let failure = OnceLock::new();
    std::thread::scope(|scope| {
        let (mut queues, failure) = (Vec::new(), &failure);
        for source in workers {
            let (queue, groups) = sync_channel::<Vec<Bytes>>(QUEUE_MAX);
            queues.push(queue);
            scope.spawn(move || {
                let _runtime = target.runtime.enter();
                for keys in groups.iter().take_while(|_| failure.get().is_none()) {
                    if let Err(error) = work(target, source, &keys) {
                        let _first_counts = failure.set(error);
                    }
                }
            });
        }
        while failure.get().is_none()
            && let Some(mut keys) = next()?
        {
            // `SCAN` may repeat a key, and two workers must not write it at once.
            let worker_of = |key: &Bytes| xxh3_64(key) as usize % queues.len();
            keys.sort_by_cached_key(|key| (worker_of(key), key.clone()));
            keys.dedup_by(|key, before| key == before && !key.is_empty());
            for group in
                keys.chunk_by(|one, other| worker_of(one) == worker_of(other)).flat_map(|it| it.chunks(GROUP_MAX))
            {
                let _has_failed = queues[worker_of(&group[0])].send(group.to_vec());
            }
        }
        Ok::<_, CliError>(())
    })?;
    failure.into_inner().map_or(Ok(()), Err)
}
