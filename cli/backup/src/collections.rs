//! Large collections in a backup. Their entries are stored in pieces, in pages of their own, and the key's record has a
//! reference to those pages.
//!
//! A reference is marked by the media type of an *outline* (a collection's kind and size), which no stored value has.
//! The reference has the collection's expiry. It names its pages by their hashes, so the backup's checksum covers them.

use quorate_protocol::Body;
use quorate_protocol::api::collection::Outline;
use quorate_protocol::api::snapshot::Selection;
use serde::{Deserialize, Serialize};

use crate::layers::{Entry, Writer};
use crate::pass::{Interrupted, Source};
use crate::{Archive, ArchiveError, Layer, Page};

#[derive(Serialize, Deserialize)]
struct Reference {
    /// The layer that stores the collection. Each record of the layer has one piece.
    pieces: Layer,
}

/// The pieces to which a value refers, if it is a reference.
pub fn referred(body: &Body) -> Option<Layer> {
    let json = body.value().filter(|_| Outline::is(body.media_type()))?;
    serde_json::from_slice(json).ok().map(|Reference { pieces }| pieces)
}

/// Stores the collections that a record has as outlines, and leaves references in their place. Returns the new pages.
pub(crate) async fn save<S: Source>(
    (archive, backup): (&Archive, u32),
    snapshot: &S,
    entry: &mut Entry,
) -> Result<Vec<Page>, Interrupted<S::Error>> {
    let (name @ (bucket, partition, key), mut pages) = (&entry.name, Vec::new());
    for value in &mut entry.values {
        let Some(Outline { kind, .. }) = Outline::of(value) else { continue };
        let (mut writer, mut next) = (Writer::new(archive, backup), Some(None));
        while let Some(after) = next {
            let page = snapshot
                .page((*bucket, *partition), Selection::Pieces { key: key.clone(), kind, after })
                .await
                .map_err(Interrupted::Cluster)?;
            next = page.keys.last().filter(|_| page.more).map(|last| Some(last.key.clone()));
            for piece in page.keys.into_iter().flat_map(|it| it.content) {
                if piece.value().is_some_and(|words| !words.is_empty()) {
                    writer.push(Entry { name: name.clone(), values: vec![piece] }).await?;
                }
            }
        }
        let pieces = writer.flush().await?;
        pages.extend_from_slice(&pieces.pages);
        // Replicas that are far apart may have removed each other's entries.
        *value = if pieces.pages.is_empty() {
            Body::Tombstone
        } else {
            value.holding(serde_json::to_vec(&Reference { pieces }).expect("its keys are texts").into())
        };
    }
    entry.values.retain(|value| value.value().is_some());
    Ok(pages)
}

/// Reads all pages that a record refers to.
pub async fn verify(archive: &Archive, entry: &Entry) -> Result<(), ArchiveError> {
    for layer in entry.values.iter().filter_map(referred) {
        for page in &layer.pages {
            archive.page(layer.backup, page).await?;
        }
    }
    Ok(())
}
