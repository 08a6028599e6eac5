//! Making a backup.

use quorate_protocol::Level;

use super::archive::{Archive, FORMAT, Layer, Manifest};
use super::layers::{self, Reader};
use super::{BackupError, scan};
use crate::args::globals::{Globals, connect, operator};
use crate::error::CliError;
use crate::membership::layout::newest;

/// A backup that would have more layers is a full one: reading takes a page of memory for each.
const LAYERS_MAX: usize = 32;

pub(super) async fn run(archive: &Archive, full: bool, level: Level, globals: &Globals) -> Result<Manifest, CliError> {
    let (_, layout) = newest(&operator(globals).await?).await?;
    if layout.access().users.is_empty() {
        return Err(BackupError::NoAdmin.into());
    }
    let client = connect(globals, None).await?;
    let begun = humantime::format_rfc3339_seconds(client.now()).to_string();
    let (cluster, partitions) = (client.topology().cluster.clone(), client.ring().partitions());
    let last = archive.numbers().await?.pop();
    let before = match last.filter(|_| !full) {
        Some(last) => Some(archive.manifest(last).await?),
        None => None,
    };
    let is_base = |before: &Manifest| before.partitions == partitions && is_worth_keeping(&before.layers);
    let mut layers = before.filter(is_base).map(|before| before.layers).unwrap_or_default();
    let (number, buckets) = (last.unwrap_or(0) + 1, Vec::from_iter(layout.buckets().values().cloned()));
    let now = scan::all(&client, &buckets, level);
    let (layer, sum) = layers::write(archive, number, Reader::new(archive, &layers), now).await?;
    layers.push(layer);
    let (epoch, access) = (layout.epoch(), layout.access().clone());
    let manifest = Manifest { format: FORMAT, number, cluster, begun, epoch, partitions, buckets, access, sum, layers };
    layers::verify(archive, &manifest).await?;
    archive.add(&manifest).await?;
    Ok(archive.manifest(number).await?)
}

/// Not once the changes have grown larger than what they were made to.
fn is_worth_keeping(layers: &[Layer]) -> bool {
    layers.len() < LAYERS_MAX && layers[1..].iter().map(Layer::bytes).sum::<u64>() <= layers[0].bytes()
}
