//! `quorate quota`: the usage and limits of buckets and users.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use quorate_protocol::BucketName;
use quorate_protocol::admission::quota::{Payer, Quota, Rates, Usage};
use quorate_protocol::admission::users::AccessChange;
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use serde_json::{Value, json};

use crate::args::globals::{Globals, Output, operator};
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout;
use crate::membership::layout::{Secret, newest};
use crate::output::{self, Columns};

/// Show usage, and set quotas.
///
/// This sets the limits of buckets; `quorate user` sets those of users.
///
/// A request over a quota is not applied, and its error says when to retry. Rates count at each node that clients ask.
/// A full bucket still takes deletes, and writes that add nothing.
#[derive(Clone, Debug, Args)]
pub(crate) struct QuotaCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Shows all buckets, and the users that have a size limit.
    List,
    /// Sets limits of a bucket. Settings that you omit do not change.
    Set {
        bucket: BucketName,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        secret: Secret,
    },
}

/// The limits of a bucket or a user. A user holds the keys that it may write.
#[derive(Clone, Debug, Args)]
pub(super) struct Limits {
    /// Operations a second at each node; 0 for no limit.
    #[arg(long, value_name = "COUNT")]
    operations_per_second: Option<u64>,
    /// Bytes written and read a second at each node, such as 10MiB; 0 for no limit.
    #[arg(long, value_name = "SIZE", value_parser = numbers::rate)]
    bytes_per_second: Option<ByteSize>,

    /// Keys in the whole cluster; 0 for no limit. Of a user: those that it may write.
    #[arg(long, value_name = "COUNT")]
    keys: Option<u64>,

    /// Bytes of these keys and their values, without copies, such as 10GiB; 0 for no limit.
    #[arg(long, value_name = "SIZE", value_parser = numbers::size)]
    bytes: Option<ByteSize>,
}

impl Limits {
    /// Overrides a quota with the limits that were given.
    pub(super) fn over(&self, Quota { rates, keys, bytes }: Quota) -> Quota {
        let size = |size: ByteSize| NonZeroU64::new(size.as_u64());
        let operations = self.operations_per_second.map_or(rates.operations, NonZeroU64::new);
        Quota {
            rates: Rates { operations, bytes: self.bytes_per_second.map_or(rates.bytes, size) },
            keys: self.keys.map_or(keys, NonZeroU64::new),
            bytes: self.bytes.map_or(bytes, size),
        }
    }
}

/// Formats a limit for a table, with `-` for no limit.
pub(super) fn shown(limit: Option<NonZeroU64>) -> String {
    limit.map_or_else(|| "-".to_owned(), |limit| limit.to_string())
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for a refused change, 6 if no node answers, 10 without the right.
pub(crate) async fn run(command: &QuotaCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    if let Action::Set { bucket, limits, secret } = &command.action {
        let change = |layout: &Layout| {
            let quota = limits.over(layout.access().quotas.get(bucket).copied().unwrap_or_default());
            Ok(LayoutChange::Access(AccessChange::SetQuota(bucket.clone(), quota)))
        };
        layout::change(&client, secret.key()?.as_ref(), change).await?;
    }
    let (node, layout) = newest(&client).await?;
    let usage = client.usage_by(node).await?.map_err(|failure| CliError::new(Exit::Denied, failure.reason))?;
    print(&layout, &usage, globals.output)?;
    Ok(Exit::Ok)
}

fn print(layout: &Layout, usage: &BTreeMap<Payer, Usage>, output: Output) -> Result<(), CliError> {
    let access = layout.access();
    let mut buckets: Vec<_> = layout.buckets().values().map(|bucket| &bucket.name).collect();
    buckets.sort();
    let of_bucket =
        |name: &BucketName| (Payer::Bucket(name.clone()), access.quotas.get(name).copied().unwrap_or_default());
    let users = access.users.iter().filter(|(_, user)| user.quota.limits_size());
    let (buckets, of_buckets) = listed("bucket", buckets.into_iter().map(of_bucket), usage);
    let (users, of_users) = listed("user", users.map(|(name, user)| (Payer::User(name.clone()), user.quota)), usage);
    match output {
        Output::Json => output::print_json(&json!({ "outcome": "ok", "buckets": buckets, "users": users })),
        _ if users.is_empty() => output::print(of_buckets),
        _ => output::print(format_args!("{of_buckets}\n\n{of_users}")),
    }
}

/// Formats quotas and usage, as JSON objects and as a table.
fn listed(
    kind: &str,
    quotas: impl Iterator<Item = (Payer, Quota)>,
    usage: &BTreeMap<Payer, Usage>,
) -> (Vec<Value>, Columns) {
    let mut objects = Vec::new();
    let mut table = Columns::new(&[kind, "#keys", "#at most", "#bytes", "#at most", "#operations/s", "#bytes/s"]);
    for (payer, Quota { rates, keys, bytes }) in quotas {
        let held = usage.get(&payer).copied().unwrap_or_default();
        let name = match payer {
            Payer::User(name) => name.to_string(),
            Payer::Bucket(name) => name.to_string(),
        };
        objects.push(json!({
            "name": name, "keys": held.keys, "keys_max": keys, "bytes": held.bytes, "bytes_max": bytes,
            "operations_per_second": rates.operations, "bytes_per_second": rates.bytes,
        }));
        let sizes = [name, held.keys.to_string(), shown(keys), held.bytes.to_string(), shown(bytes)];
        table.row(sizes.into_iter().chain([rates.operations, rates.bytes].map(shown)));
    }
    (objects, table)
}
