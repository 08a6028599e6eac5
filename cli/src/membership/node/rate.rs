//! `quorate node rate`: shows or sets how fast partitions move.

use bytesize::ByteSize;
use quorate_client::Client;
use quorate_protocol::membership::layout::LayoutChange;
use serde_json::json;

use crate::args::globals::Output;
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::membership::layout::{self, Secret};
use crate::output;

pub(super) async fn run(
    client: &Client,
    rate: Option<ByteSize>,
    secret: &Secret,
    output: Output,
) -> Result<Exit, CliError> {
    let (_, mut layout) = layout::newest(client).await?;
    if let Some(ByteSize(rate)) = rate {
        layout = layout::change(client, secret.key()?.as_ref(), |_| Ok(LayoutChange::MoveRate(rate))).await?;
    }
    match (output, layout.move_rate()) {
        (Output::Json, rate) => output::print_json(&json!({ "outcome": "ok", "bytes_per_second": rate })),
        (_, Some(rate)) => output::print(format_args!("each node copies at most {} a second", ByteSize(rate.get()))),
        (_, None) => output::print("each node copies as fast as it can"),
    }?;
    Ok(Exit::Ok)
}
