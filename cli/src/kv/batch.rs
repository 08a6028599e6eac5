//! `mget` and `mput`: many keys in one call, each with its own outcome.
//!
//! - *Upon a wrong key or value*: exit 2, and nothing was sent.
//! - *Upon a key that fails*: say so and go on. The command ends with the highest exit code of any key.

use clap::Args;
use quorate_client::{Bucket, Error, KeyText};
use quorate_protocol::api::bucket::BucketName;
use quorate_protocol::{Level, Outcome};

use super::scan::{Lines, failed_key};
use crate::args::globals::{Globals, Output, connect};
use crate::args::level;
use crate::error::exit::Exit;
use crate::error::{CliError, exit_of};
use crate::output;
use crate::output::json::{ChangeFields, ReadFields};
use crate::output::text;

/// Print the values of several keys.
///
/// Each line is a key, a tab and a value.
///
/// Each key has its own outcome; this is no snapshot. Exits with the highest exit code of any key: 3 if one has no
/// value.
#[derive(Clone, Debug, Args)]
pub(crate) struct Mget {
    /// The keys, as text.
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<String>,

    #[command(flatten)]
    batch: Batch,
}

/// Store several values.
///
/// To store the records of a file, use `load`.
///
/// Each key has its own outcome; this is no transaction. Exits with the highest exit code of any key.
#[derive(Clone, Debug, Args)]
pub(crate) struct Mput {
    /// Keys and values in turns, as text.
    #[arg(required = true, value_name = "KEY VALUE", allow_negative_numbers = true)]
    words: Vec<String>,

    #[command(flatten)]
    batch: Batch,
}

#[derive(Clone, Debug, Args)]
struct Batch {
    /// The bucket the keys are in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// How many replicas must take part [default: the bucket's own level].
    #[arg(long, value_name = "LEVEL", long_help = level::help(level::BUCKETS_OWN))]
    level: Option<Level>,
}

#[derive(Debug, thiserror::Error)]
#[error("the last key has no value: write KEY VALUE KEY VALUE and so on")]
struct NoValue;

impl Batch {
    async fn connect(&self, globals: &Globals, outcome: Option<Outcome>) -> Result<Bucket, CliError> {
        let client = connect(globals, outcome).await?;
        Ok(self.level.into_iter().fold(client.bucket(self.bucket.as_str()), Bucket::at_level))
    }
}

/// Runs `mget`.
pub(crate) async fn mget(command: &Mget, globals: &Globals) -> Result<Exit, CliError> {
    let keys = command.keys.iter().map(|key| text::key(key, false));
    let keys = keys.collect::<Result<Vec<_>, _>>().map_err(CliError::usage)?;
    let bucket = command.batch.connect(globals, None).await?;
    print(bucket.read_many(keys).await, globals.output, |read, lines| {
        let exit = if read.siblings().is_empty() { Exit::NotFound } else { Exit::Ok };
        match globals.output {
            Output::Json => lines.json(&ReadFields::new(bucket.name(), &read))?,
            _ if exit == Exit::NotFound => output::note(format_args!("{} has no value", KeyText(read.key()))),
            Output::Table | Output::Raw => return lines.value(&read),
        }
        Ok(exit)
    })
}

/// Runs `mput`.
pub(crate) async fn mput(command: &Mput, globals: &Globals) -> Result<Exit, CliError> {
    let (pairs, []) = command.words.as_chunks() else { return Err(CliError::usage(NoValue)) };
    let checked = |[key, value]: &[String; 2]| Ok((text::key(key, false)?, text::checked_value(value.clone().into())?));
    let pairs = pairs.iter().map(checked).collect::<Result<Vec<_>, text::InvalidInput>>().map_err(CliError::usage)?;
    let bucket = command.batch.connect(globals, Some(Outcome::NotApplied)).await?;
    let results = bucket.write_many(pairs.clone()).await;
    let results = pairs.iter().zip(results).map(|((key, _), result)| result.map(|written| (key, written)));
    print(results, globals.output, |(key, written), lines| {
        match globals.output {
            Output::Json => lines.json(&ChangeFields::written(bucket.name(), key, &written))?,
            Output::Table => lines.text(&[key, &"stored".into()])?,
            Output::Raw => {}
        }
        Ok(Exit::Ok)
    })
}

fn print<T>(
    results: impl IntoIterator<Item = Result<T, Error>>,
    output: Output,
    line: impl Fn(T, &mut Lines) -> std::io::Result<Exit>,
) -> Result<Exit, CliError> {
    let mut lines = Lines::new(output);
    let exit = results.into_iter().try_fold(Exit::Ok, |exit, result| match result {
        Ok(answer) => line(answer, &mut lines).map(|of_key| exit.max(of_key)),
        Err(error) => failed_key(&error, output, &mut lines).map(|()| exit.max(exit_of(&error))),
    });
    lines.flush().and(exit).map_err(|source| CliError::Stdout { source })
}
