//! `quorate quota`: how much each bucket holds, and how much it may.

use std::num::NonZeroU64;

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use quorate_node::access::AccessChange;
use quorate_node::access::quota::{Quota, Rates};
use quorate_node::layout::{Layout, LayoutChange};
use quorate_protocol::BucketName;
use serde_json::json;

use crate::error::CliError;
use crate::exit::Exit;
use crate::globals::{Globals, Output, operator};
use crate::layout::{self, Secret, newest};
use crate::output::{self, Columns};

/// Shows how much each bucket holds, and sets its limits. Those of a user are set by `quorate user`.
///
/// What is over a quota is not applied, and is told when to try again. Rates count at each node that clients ask. A
/// full bucket still takes deletes, and writes that add nothing.
#[derive(Clone, Debug, Args)]
pub(crate) struct QuotaCommand {
    #[command(subcommand)]
    what: What,
}

#[derive(Clone, Debug, Subcommand)]
enum What {
    /// Shows all buckets.
    List,
    /// Sets limits of a bucket. What is not named stays as it is.
    Set {
        bucket: BucketName,
        #[command(flatten)]
        rates: RateOptions,
        /// Keys in the whole cluster; 0 for no limit.
        #[arg(long, value_name = "COUNT")]
        keys: Option<u64>,
        /// Bytes of keys and values, without copies, such as 10GiB; 0 for no limit.
        #[arg(long, value_name = "SIZE")]
        bytes: Option<ByteSize>,
        #[command(flatten)]
        secret: Secret,
    },
}

/// The limits that users and buckets both have.
#[derive(Clone, Debug, Args)]
pub(super) struct RateOptions {
    /// Operations a second at each node; 0 for no limit.
    #[arg(long, value_name = "COUNT")]
    operations_per_second: Option<u64>,
    /// Bytes written and read a second at each node, such as 10MiB; 0 for no limit.
    #[arg(long, value_name = "SIZE")]
    bytes_per_second: Option<ByteSize>,
}

impl RateOptions {
    /// These rates, but for what is named.
    pub(super) fn over(&self, rates: Rates) -> Rates {
        Rates {
            operations: self.operations_per_second.map_or(rates.operations, NonZeroU64::new),
            bytes: self.bytes_per_second.map_or(rates.bytes, |size| NonZeroU64::new(size.as_u64())),
        }
    }
}

/// A limit in a table.
pub(super) fn shown(limit: Option<NonZeroU64>) -> String {
    limit.map_or_else(|| "-".to_owned(), |limit| limit.to_string())
}

/// Runs the command.
///
/// # Errors
/// Exit 2 for what must not be, 6 if no node answers, 10 without the right.
pub(crate) async fn run(command: &QuotaCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    if let What::Set { bucket, rates, keys, bytes, secret } = &command.what {
        let change = |layout: &Layout| {
            let before = layout.access().quotas.get(bucket).copied().unwrap_or_default();
            let bytes = bytes.map_or(before.bytes, |size| NonZeroU64::new(size.as_u64()));
            let quota =
                Quota { rates: rates.over(before.rates), keys: keys.map_or(before.keys, NonZeroU64::new), bytes };
            Ok(LayoutChange::Access(AccessChange::SetQuota(bucket.clone(), quota)))
        };
        layout::change(&client, secret.key()?.as_ref(), change).await?;
    }
    let (node, layout) = newest(&client).await?;
    let usage = client.usage_by(node).await?.map_err(|failure| CliError::new(Exit::Denied, failure.reason))?;
    let mut buckets: Vec<_> = layout.buckets().values().collect();
    buckets.sort_by_key(|bucket| &bucket.name);
    let (mut objects, headings) =
        (Vec::new(), ["bucket", "#keys", "#at most", "#bytes", "#at most", "#operations/s", "#bytes/s"]);
    let mut table = Columns::new(&headings);
    for bucket in buckets {
        let held = usage.get(&bucket.id).copied().unwrap_or_default();
        let Quota { rates, keys, bytes } = layout.access().quotas.get(&bucket.name).copied().unwrap_or_default();
        objects.push(json!({
            "name": bucket.name, "keys": held.keys, "keys_max": keys, "bytes": held.bytes, "bytes_max": bytes,
            "operations_per_second": rates.operations, "bytes_per_second": rates.bytes,
        }));
        let sizes = [held.keys.to_string(), shown(keys), held.bytes.to_string(), shown(bytes)];
        table.row([bucket.name.to_string()].into_iter().chain(sizes).chain([rates.operations, rates.bytes].map(shown)));
    }
    match globals.output {
        Output::Json => output::print_json(&json!({ "outcome": "ok", "buckets": objects })),
        Output::Table | Output::Raw => output::print(table),
    }?;
    Ok(Exit::Ok)
}
