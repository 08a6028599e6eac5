//! Log compaction: keeps the key of a replicated log small.
//!
//! Clients append entries to such a log, and one key holds the newest entries. Compaction moves full chunks of them to
//! keys of their own, and deletes trimmed chunks.

use futures::future::try_join_all;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::paxos::{Change, Function};
use quorate_protocol::transaction::log::{LogChange, Tail};
use quorate_protocol::transaction::votes::KeyName;
use quorate_protocol::{Body, Defect};

use super::commit::{Registers, is_applied, read};

/// Copies the full chunks of a [log](quorate_protocol::transaction::log) and deletes some trimmed chunks. Returns true
/// if any chunk was copied.
///
/// # Errors
/// A step has failed. The next compaction does the rest.
pub async fn compact_log(registers: &impl Registers, name: &KeyName) -> Result<bool, Failure> {
    let (state, options) = (read(registers, name).await?, registers.options());
    // A key with siblings takes no function, so its chunks would be copied again and again.
    let [value] = &state.values().collect::<Vec<_>>()[..] else { return Ok(false) };
    let Some(tail) = Tail::of(value) else { return Ok(false) };
    // A writer can replace the tail before it is cut, and so have its entries stored again and again.
    let chunks: Vec<_> = if registers.is_full(name) { Vec::new() } else { tail.full_chunks(options).collect() };
    let (trimmed, len) = tail.trimmed_chunks(options);
    let mut writes: Vec<_> = trimmed.clone().step_by(len).map(|start| (start, Body::Tombstone)).collect();
    writes.extend(chunks.iter().map(|chunk| (chunk.start, Body::Value(chunk.value()))));
    if writes.is_empty() {
        return Ok(false);
    }
    let write = |(start, body)| {
        let key = KeyName { key: tail.chunk_key(&name.key, start), ..name.clone() };
        async move { registers.change(&key, None, Change::Write(body)).await }
    };
    let copies_first = !options.has(Defect::LogCutBeforeCopied);
    if copies_first {
        try_join_all(writes.into_iter().map(write)).await?;
    }
    let cuts_at_chunk = !options.has(Defect::LogCutByCount);
    let copied = if cuts_at_chunk { chunks.last().map_or(tail.start, Tail::end) } else { tail.end() };
    let change = LogChange::Tidied { id: tail.id, copied, deleted: trimmed.end };
    let response = registers.change(name, None, Change::Modify(Function::Log(change))).await?;
    Ok(is_applied(&response.decision) && !chunks.is_empty())
}
