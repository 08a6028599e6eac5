//! Size-tiered compaction of incremental backups. A backup needs a *chain* of earlier ones, back to a full backup.
//! Merging keeps the chain short, however many backups were made.
//!
//! *Upon a chain of [`CHAIN_MAX`] backups*: merge the newest ones, back to the oldest that is no larger than all after
//! it together. The full backup is never merged. Earlier backups keep their files.

use std::collections::BTreeMap;

use crate::layers::{Reader, Writer};
use crate::{Archive, ArchiveError, Layer, Manifest, collections};

/// Reading takes a page of memory for each layer. A backup adds two layers, and one for each interruption.
const CHAIN_MAX: usize = 16;

/// Whether a new backup should build on these layers. False once the changes have grown larger than the full backup.
pub fn is_worth_keeping(layers: &[Layer]) -> bool {
    let (full, changes) = layers.split_at(layers.partition_point(|layer| layer.backup == layers[0].backup));
    let bytes = |layers: &[Layer]| layers.iter().map(Layer::bytes).sum::<u64>();
    bytes(changes) <= bytes(full)
}

/// Shortens the chain of `base` if that is due. The new files belong to the next backup, `number`.
pub async fn run(archive: &Archive, base: &mut Manifest, number: u32) -> Result<(), ArchiveError> {
    let Some(first) = first_to_merge(base) else { return Ok(()) };
    let merged = base.layers.split_off(base.layers.partition_point(|layer| layer.backup < first));
    let (mut reader, mut writer) = (Reader::new(archive, &merged), Writer::new(archive, number));
    let mut pieces = BTreeMap::<u32, Vec<_>>::new();
    while let Some(entry) = reader.next_change().await? {
        for layer in entry.values.iter().filter_map(collections::referred).filter(|it| it.backup >= first) {
            pieces.entry(layer.backup).or_default().extend(layer.pages);
        }
        writer.push(entry).await?;
    }
    // The pieces of large collections stay where they are: the sum of a backup covers their names.
    base.layers.extend(pieces.into_iter().map(|(backup, collections)| Layer {
        backup,
        pages: Vec::new(),
        collections,
    }));
    base.layers.push(writer.flush().await?);
    if let Some(index) = &mut base.index {
        *index = index.compact(archive, first, number).await?;
    }
    Ok(())
}

fn first_to_merge(base: &Manifest) -> Option<u32> {
    let mut sizes = BTreeMap::<u32, u64>::new();
    for layer in base.layers.iter().filter(|it| !it.pages.is_empty() || it.collections.is_empty()) {
        *sizes.entry(layer.backup).or_default() += layer.pages.iter().map(|page| page.bytes).sum::<u64>();
    }
    base.packs().for_each(|pack| *sizes.entry(pack.backup).or_default() += pack.bytes);
    let sizes = Some(Vec::from_iter(sizes)).filter(|sizes| sizes.len() >= CHAIN_MAX)?;
    let is_outgrown = |at: &usize| sizes[*at].1 <= sizes[at + 1..].iter().map(|(_, bytes)| bytes).sum();
    Some(sizes[(1..CHAIN_MAX - 2).find(is_outgrown).unwrap_or(CHAIN_MAX - 2)].0)
}
