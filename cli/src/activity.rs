//! `quorate slow` and `quorate top`: what all nodes have recorded of recent requests.

use std::num::NonZeroU32;
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use clap::Args;
use quorate_client::Client;
use quorate_gateway::activity::{ClusterActivity, NamedKey, NodeActivity};
use quorate_gateway::staleness::StaleReads;
use quorate_protocol::api::failure::Micros;
use serde_json::json;

use crate::args::globals::{Globals, Output, operator};
use crate::args::numbers;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::status::links;
use crate::output::text::OneLine;
use crate::output::{self, Columns};

/// Show slow requests and slow disks.
///
/// Each node keeps its newest requests that took longer than `monitor.slow_after`. This shows the slowest of them, with
/// where their time went. A key has its name only if you may read it.
#[derive(Clone, Debug, Args)]
pub(crate) struct SlowCommand {
    /// Show this many requests.
    #[arg(long, value_name = "COUNT", default_value = "20", value_parser = numbers::positive)]
    limit: NonZeroU32,
    /// Only those that ended within this time.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    since: Duration,
}

/// Show hot, large and contended keys.
///
/// Also those with most siblings. The figures come from samples of recent requests, so a key that nobody uses is not
/// among them. A key has its name only if you may read it.
///
/// The last table says how many reads at `one` and `rXwY` were stale since the nodes started. A read is unverified if
/// some replica did not answer.
#[derive(Clone, Debug, Args)]
pub(crate) struct TopCommand {
    /// Show this many keys of each kind.
    #[arg(long, value_name = "COUNT", default_value = "5", value_parser = numbers::positive)]
    limit: NonZeroU32,
}

pub(crate) async fn slow(command: &SlowCommand, globals: &Globals) -> Result<Exit, CliError> {
    let client = operator(globals).await?;
    let ClusterActivity { slow, nodes, .. } = gather(&client, command.limit, command.since).await;
    let (exit, outcome) = report_missing(&nodes);
    let answering = nodes.iter().filter(|it| it.error.is_none()).filter_map(|it| it.node.parse().ok());
    let warnings = links::warnings(&client, answering).await;
    if globals.output == Output::Json {
        return output::print_json(&json!({ "outcome": outcome, "slow": slow, "nodes": nodes, "warnings": warnings }))
            .map(|()| exit);
    }
    warnings.iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    let mut table =
        Columns::new(&["#took", "at", "node", "request", "key", "user", "level", "outcome", "where the time went"]);
    for it in &slow {
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(it.at_ms)).to_string();
        let phases = it.trace.as_ref().map_or(it.phases.clone(), |id| format!("{}; trace {id}", it.phases));
        let user = it.user.clone().unwrap_or_default();
        table.row([
            Micros(it.micros).to_string(),
            at,
            it.node.clone(),
            it.request.clone(),
            name(&it.key),
            user,
            it.level.clone(),
            it.outcome.clone(),
            phases,
        ]);
    }
    table.hide_if_empty(5);
    let threshold = Micros(nodes.iter().map(|it| it.slow_after_micros).max().unwrap_or(0));
    let none =
        format!("no request took longer than {threshold} in the last {}", humantime::format_duration(command.since));
    let mut disks = Columns::new(&["disk of", "#write and sync", "#read", ""]);
    for it in nodes.into_iter().filter(|it| it.error.is_none()) {
        let [sync, read] = [it.sync_micros.unwrap_or(0), it.read_micros]
            .map(|it| if it == 0 { "-".into() } else { Micros(it).to_string() });
        disks.row([it.node, sync, read, if it.slow_disk { "slower than the others" } else { "" }.into()]);
    }
    output::print(format_args!("{}\n\n{disks}", if slow.is_empty() { none } else { table.to_string() })).map(|()| exit)
}

pub(crate) async fn top(command: &TopCommand, globals: &Globals) -> Result<Exit, CliError> {
    let ClusterActivity { hot, contended, large, siblings, stale, nodes, .. } =
        gather(&operator(globals).await?, command.limit, Duration::ZERO).await;
    let (exit, outcome) = report_missing(&nodes);
    if globals.output == Output::Json {
        let all = json!({
            "outcome": outcome, "hot": hot, "contended": contended, "large": large, "siblings": siblings,
            "stale": stale,
        });
        return output::print_json(&all).map(|()| exit);
    }
    let rate: fn(f64) -> String = |it| format!("{it:.*}", if it < 10.0 { 2 } else { 0 });
    let lists = [
        (["hottest", "#requests/s"], hot, rate),
        (["most contended", "#conflicts/s"], contended, rate),
        (["largest", "#size"], large, |it| ByteSize(it as u64).to_string()),
        (["most siblings", "#siblings"], siblings, |it| it.to_string()),
    ];
    let tables = lists.map(|(headings, keys, figure)| {
        let mut table = Columns::new(&headings);
        keys.iter().for_each(|it| table.row([name(&it.key), figure(it.figure)]));
        if keys.is_empty() { format!("{}: none lately", headings[0]) } else { table.to_string() }
    });
    output::print(format_args!("{}\n\n{}", tables.join("\n\n"), stale_table(&stale))).map(|()| exit)
}

fn stale_table(all: &[StaleReads]) -> String {
    let mut table = Columns::new(&["weak reads", "level", "#sampled", "#stale", "#unverified", "#behind, mean"]);
    for StaleReads { bucket, level, fresh, stale, unverified, behind_micros } in all {
        let sampled = fresh + stale + unverified;
        let [stale, unverified] = [stale, unverified].map(|it| format!("{:.1}%", 100.0 * *it as f64 / sampled as f64));
        let behind = behind_micros.map_or_else(|| "-".to_owned(), |micros| Micros(micros).to_string());
        table.row([bucket.clone(), level.clone(), sampled.to_string(), stale, unverified, behind]);
    }
    if all.is_empty() { "weak reads: none sampled".to_owned() } else { table.to_string() }
}

async fn gather(client: &Client, limit: NonZeroU32, since: Duration) -> ClusterActivity {
    ClusterActivity::gather(client, (limit.get() as usize, since), Duration::MAX).await
}

fn report_missing(nodes: &[NodeActivity]) -> (Exit, &'static str) {
    let missing =
        nodes.iter().filter_map(|it| Some(format!("the part of {} is missing: {}", it.node, it.error.as_ref()?)));
    if missing.inspect(|text| output::error(text)).count() == 0 {
        (Exit::Ok, "ok")
    } else {
        (Exit::Unavailable, "not_applied")
    }
}

fn name(NamedKey { bucket, key, key_base64 }: &NamedKey) -> String {
    let name = key.as_ref().map(|text| OneLine(text.as_bytes()).to_string());
    let name = name.or(key_base64.as_ref().map(|text| format!("base64:{text}"))).unwrap_or_else(|| "(hidden)".into());
    if bucket == "default" { name } else { format!("{bucket}/{name}") }
}
