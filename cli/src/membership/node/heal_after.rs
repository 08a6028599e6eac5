//! `quorate node heal-after`: shows or sets when the cluster replaces the copies of a node that is down.

use std::time::Duration;

use quorate_client::Client;
use quorate_protocol::membership::layout::{Layout, LayoutChange};
use serde_json::json;

use crate::args::globals::Output;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{self, Secret};
use crate::output;

/// Parses `heal_after`. Zero stands for `off`, and cannot be given as a number: `0s` could also mean "at once".
pub(super) fn parse(text: &str) -> Result<Duration, &'static str> {
    let time = humantime::parse_duration(text).ok().filter(|it| (1..=366 * 24 * 3_600).contains(&it.as_secs()));
    if text == "off" { Ok(Duration::ZERO) } else { time.ok_or("give a time from 1s to a year, such as 30m, or `off`") }
}

pub(super) async fn run(
    client: &Client,
    after: Option<Duration>,
    secret: &Secret,
    output: Output,
) -> Result<Exit, CliError> {
    let layout = match after {
        Some(after) => {
            let change = LayoutChange::HealAfter(after.as_secs() * 1_000);
            // A node of an earlier release could not decode the request, so the refusal comes from here.
            let checked = |layout: &Layout| layout.changed(&change).map(|_| change.clone());
            layout::change(client, secret.key()?.as_ref(), checked).await?
        }
        None => layout::newest(client).await?.1,
    };
    match (output, layout.heal_after_micros().map(Duration::from_micros)) {
        (Output::Json, after) => {
            output::print_json(&json!({ "outcome": "ok", "heal_after_seconds": after.map(|it| it.as_secs()) }))
        }
        (_, Some(after)) => output::print(format_args!(
            "when a node has been down for {}, the other nodes make new copies of its keys",
            humantime::format_duration(after)
        )),
        (_, None) => output::print("self-healing is off: a node that is down keeps its share of the keys"),
    }?;
    Ok(Exit::Ok)
}
