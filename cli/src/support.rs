//! `quorate support-bundle`: one archive with what a bug report needs from all nodes.
//!
//! **Promise.** The archive holds no secret, no key and no value.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::{join_all, join3};
use quorate_client::Client;
use quorate_ring::NodeId;
use quorate_rpc::activity::{Activity, SlowRequest};
use quorate_rpc::hello::waiting::{Answer, Request};
use quorate_rpc::kv::Diagnostics;
use quorate_rpc::net::Network;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::args::globals::{Globals, Output, network, operator};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::{init, layout, status};
use crate::output;

/// The directory that the archive unpacks to.
const DIRECTORY: &str = "quorate-support";

/// How long a node that waits with an empty data directory may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Collect an archive for a bug report.
///
/// The archive has the status of the cluster, its members and buckets, and each node's settings, metrics, slow requests
/// and recent log lines. It holds no secret, no key and no value. It does hold addresses, paths, and the names of
/// nodes, buckets and users. A node that waits with an empty data directory gives its settings and its log, if it is a
/// member or is named in --cluster.
///
/// A node that does not answer is named in the archive and on stderr; the exit code is 0 all the same. With users, the
/// command needs the right admin:*.
#[derive(Clone, Debug, Args)]
pub(crate) struct SupportCommand {
    /// The file to write. It must not exist.
    #[arg(value_name = "FILE", default_value = "quorate-support.tar.gz")]
    file: PathBuf,
}

#[derive(Debug, thiserror::Error)]
enum SupportError {
    #[error("{} exists already: remove it, or name another file", .0.display())]
    Exists(PathBuf),
    #[error("cannot write {}", .0.display())]
    Unwritten(PathBuf, #[source] io::Error),
    #[error("a support bundle needs the right admin:*")]
    NoAdmin,
}

/// A file of the archive by its name, or the reason why the file is missing.
type Part = (String, Result<String, String>);

/// Runs the command.
///
/// # Errors
/// Exit 2 if the file cannot be made, 6 if no node answers, 10 without the right.
pub(crate) async fn run(command: &SupportCommand, globals: &Globals) -> Result<Exit, CliError> {
    let path = &command.file;
    if path.exists() {
        return Err(CliError::usage(SupportError::Exists(path.clone())));
    }
    let network = network(globals)?;
    let mut addresses = BTreeSet::from_iter(globals.cluster.iter().cloned());
    let collected = of_cluster(globals, &mut addresses).await;
    let mut parts = join_all(addresses.iter().map(|address| of_waiting(&network, address))).await.concat();
    // One node may have several addresses.
    parts.sort();
    parts.dedup_by(|(one, _), (other, _)| one == other);
    match collected {
        Ok(of_cluster) => parts.extend(of_cluster),
        Err(error) if parts.iter().all(|(_, part)| part.is_err()) => return Err(error),
        Err(error) => parts.push(("status.json".into(), Err(error.to_string()))),
    }
    let missing = Vec::from_iter(parts.iter().filter_map(|(name, it)| Some(format!("{name}: {}", it.as_ref().err()?))));
    if !missing.is_empty() {
        parts.push(("missing.txt".into(), Ok(missing.join("\n") + "\n")));
    }
    write(path, &parts).map_err(|error| CliError::usage(SupportError::Unwritten(path.clone(), error)))?;
    if globals.output == Output::Json {
        output::print_json(&json!({ "outcome": "ok", "file": path.to_string_lossy(), "missing": missing }))?;
    } else {
        missing.iter().for_each(|line| output::note(format_args!("warning: the archive lacks {line}")));
        output::print(format_args!("wrote {}. It holds no secret, key or value", path.display()))?;
    }
    Ok(Exit::Ok)
}

/// Returns the files of the cluster and its members, and adds the members to `addresses`.
async fn of_cluster(globals: &Globals, addresses: &mut BTreeSet<String>) -> Result<Vec<Part>, CliError> {
    let client = operator(globals).await?;
    let (_, layout) = layout::newest(&client).await?;
    if layout.access().users.is_empty() {
        return Err(CliError::new(Exit::Denied, SupportError::NoAdmin));
    }
    addresses.extend(layout.members().values().map(|site| site.address.clone()));
    let mut status = status::as_json(&client).await?;
    without_damaged_keys(&mut status);
    let cluster = json!({
        "collected_by": env!("CARGO_PKG_VERSION"), "collected_at": humantime::format_rfc3339(client.now()).to_string(),
        "cluster_version": layout.version().0, "partitions": layout.partitions().count(),
        "heal_after_micros": layout.heal_after_micros(), "members": Vec::from_iter(layout.members()),
        "buckets": Vec::from_iter(layout.buckets().values()),
    });
    let mut parts = vec![
        ("status.json".into(), Ok(format!("{status:#}\n"))),
        ("cluster.json".into(), Ok(format!("{cluster:#}\n"))),
    ];
    parts.extend(join_all(layout.members().keys().map(|node| of_node(&client, *node))).await.concat());
    Ok(parts)
}

/// Returns the files of the node at an address, if that node waits with an empty data directory.
async fn of_waiting(network: &Arc<dyn Network>, address: &str) -> Vec<Part> {
    let Ok(Some(node)) = init::greet(network, address).await else { return Vec::new() };
    match timeout(ANSWER_WITHIN, node.ask(Request::Diagnostics, None)).await {
        Ok(Ok(Answer::Diagnostics(node, Diagnostics { settings, log, .. }))) => {
            vec![(format!("{node}/settings.toml"), Ok(settings)), (format!("{node}/log.txt"), Ok(log.concat()))]
        }
        Ok(Ok(Answer::Denied(why))) => vec![(address.to_owned(), Err(why))],
        _ => vec![(address.to_owned(), Err("the node waits with an empty data directory, and did not answer".into()))],
    }
}

async fn of_node(client: &Client, node: NodeId) -> Vec<Part> {
    let (metrics, activity, diagnostics) =
        join3(client.metrics_of(node), client.activity_of(node), client.diagnostics_of(node)).await;
    let metrics = match metrics {
        Ok(metrics) => metrics,
        Err(error) => return vec![(node.to_string(), Err(error.to_string()))],
    };
    let diagnostics = answered(diagnostics);
    let reloaded = diagnostics.as_ref().ok().and_then(|it| it.reloaded.clone());
    let files = [
        ("metrics.txt", Ok(metrics)),
        ("slow.json", answered(activity).map(slow_requests)),
        ("settings.toml", diagnostics.clone().map(|it| it.settings)),
        ("log.txt", diagnostics.map(|it| it.log.concat())),
    ];
    let files = files.into_iter().chain(reloaded.map(|text| ("settings-reloaded.toml", Ok(text))));
    files.map(|(name, content)| (format!("{node}/{name}"), content)).collect()
}

fn answered<T>(answer: Result<Result<T, impl ToString>, quorate_client::Error>) -> Result<T, String> {
    let answer = answer.map_err(|error| error.to_string())?;
    answer.map_err(|refusal| refusal.to_string())
}

/// Returns the slow log, without keys and callers.
fn slow_requests(activity: Activity) -> String {
    let fields = |SlowRequest { at_ms, micros, request, key, level, outcome, phases, .. }| {
        json!({
            "at_ms": at_ms, "micros": micros, "request": request, "bucket": key.bucket, "level": level,
            "outcome": outcome, "phases": phases,
        })
    };
    format!("{:#}\n", Value::from_iter(activity.slow.into_iter().map(fields)))
}

/// A damaged record counts as a damaged file that is named after its key.
fn without_damaged_keys(status: &mut Value) {
    let nodes = status.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten();
    let files = nodes.filter_map(|node| node.get_mut("damaged_files")?.as_array_mut()).flatten();
    files.filter(|file| !file.as_str().is_some_and(is_table_file)).for_each(|file| *file = "a record".into());
}

fn is_table_file(name: &str) -> bool {
    name.strip_suffix(".sst").is_some_and(|number| number.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Writes the archive whole, or not at all.
fn write(path: &Path, parts: &[Part]) -> io::Result<()> {
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut archive =
        tar::Builder::new(GzEncoder::new(tempfile::NamedTempFile::new_in(directory)?, Compression::fast()));
    for (name, content) in parts {
        let (Ok(content), mut header) = (content, tar::Header::new_gnu()) else { continue };
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        archive.append_data(&mut header, format!("{DIRECTORY}/{name}"), content.as_bytes())?;
    }
    let mut file = archive.into_inner()?.finish()?;
    file.flush()?;
    file.persist_noclobber(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_damaged_record_is_left_out() {
        let mut status = json!({ "nodes": [{ "damaged_files": ["000012.sst", "record cart:7", "record 1.sst"] }, {}] });
        without_damaged_keys(&mut status);
        assert_eq!(status, json!({ "nodes": [{ "damaged_files": ["000012.sst", "a record", "a record"] }, {}] }));
    }
}
