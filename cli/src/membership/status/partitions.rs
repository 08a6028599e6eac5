//! `quorate status --partitions`: a line for each copy of each partition.

use quorate_config::ByteSize;
use quorate_rpc::kv::PartitionStatus;
use serde::Serialize;

use super::{AnswersFields, NodeAnswer, ago};
use crate::args::globals::Output;
use crate::error::CliError;
use crate::output::{self, Columns, json};

#[derive(Serialize)]
pub(super) struct PartitionsFields {
    partitions: Vec<PartitionFields>,
}

/// See [`PartitionStatus`].
#[derive(Serialize)]
struct PartitionFields {
    partition: u16,
    compared_ms: Option<u64>,
    pulled: u64,
    pulled_bytes: u64,
    hints: u64,
    hint_ms: Option<u64>,
    records_deleted: u64,
    waits_for: Vec<String>,
}

pub(super) fn fields(partitions: Vec<PartitionStatus>) -> PartitionsFields {
    let fields = |status: PartitionStatus| PartitionFields {
        partition: status.partition.0,
        compared_ms: status.compared_ms,
        pulled: status.pulled,
        pulled_bytes: status.pulled_bytes,
        hints: status.hints,
        hint_ms: status.hint_ms,
        records_deleted: status.records_deleted,
        waits_for: json::nodes(status.waits_for),
    };
    PartitionsFields { partitions: partitions.into_iter().map(fields).collect() }
}

pub(super) fn print(nodes: Vec<NodeAnswer<PartitionsFields>>, output: Output) -> Result<(), CliError> {
    if output == Output::Json {
        return output::print_json(&AnswersFields { outcome: "ok", nodes });
    }
    let mut table = Columns::new(&[
        "node",
        "#partition",
        "compared",
        "#differed",
        "#taken",
        "#hints",
        "oldest",
        "#deleted",
        "waits for",
    ]);
    for NodeAnswer { node, error, answer, .. } in nodes {
        error.into_iter().for_each(output::note);
        for of in answer.into_iter().flat_map(|answer| answer.partitions) {
            table.row([
                node.clone(),
                of.partition.to_string(),
                of.compared_ms.map_or_else(|| "not yet".to_owned(), ago),
                of.pulled.to_string(),
                ByteSize(of.pulled_bytes).to_string(),
                of.hints.to_string(),
                of.hint_ms.map(ago).unwrap_or_default(),
                of.records_deleted.to_string(),
                of.waits_for.join(", "),
            ]);
        }
    }
    output::print(table)
}
