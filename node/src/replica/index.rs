//! Index lookups: finds records through the repair [index], so that a background job need not read all records.
//!
//! While the index of a *part* (one bucket in one partition) is incomplete, the search reads all records of that part.

use bytes::Bytes;
use quorate_anti_entropy::index::{self, Span};
use quorate_anti_entropy::sync::{Leaves, Listed};
use quorate_protocol::KeyRecord;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};

use super::loading::load_all;
use crate::env::{Disk, Page, PageLimit, Walk};
use crate::task::{Throttle, walk};
use crate::{Env, Node};

/// Records that are loaded ahead of their use.
const AHEAD_MAX: usize = 16;
/// Most leaves whose records are read one by one: a sixteenth of a part. Beyond that the part is walked.
const LEAVES_MAX: usize = 256;

/// A search for the durable records in some spans of the index.
#[derive(Debug)]
pub(crate) struct Search {
    /// The spans that are left to search. `None` once the index has turned out to be missing.
    spans: Option<Vec<Span>>,
    walk: Walk,
    is_over: bool,
}

impl Search {
    pub(crate) fn new(part: StoredPart, spans: Vec<Span>, limit: PageLimit) -> Self {
        Self { spans: Some(spans), walk: Walk::over(part, limit), is_over: false }
    }

    /// A search among all records.
    pub(crate) fn in_all(part: StoredPart, limit: PageLimit) -> Self {
        Self { spans: None, walk: Walk::over(part, limit), is_over: false }
    }

    /// A search for the records in some leaves.
    pub(crate) fn in_leaves(Leaves { bucket, partition, leaves }: &Leaves, limit: PageLimit) -> Self {
        let part = (*bucket, *partition);
        let spans = (leaves.len() <= LEAVES_MAX).then(|| index::of_leaves(part, leaves));
        Self { spans, walk: Walk { leaves: Some(leaves.clone()), ..Walk::over(part, limit) }, is_over: false }
    }

    /// Returns the next page, as [`Disk::walk`] would. `pick` must refuse the records that the spans are not meant to
    /// select.
    pub(crate) async fn next<T: Send + 'static>(
        &mut self,
        node: &Node<impl Env>,
        mut pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
    ) -> Result<Option<Vec<T>>, Refusal> {
        let Walk { part, limit, .. } = self.walk;
        if self.is_over {
            return Ok(None);
        }
        if let Some(spans) = self.spans.take()
            && let Some(entries) = node.disk.read_index(part, spans.clone(), limit.count).await
        {
            let (mut page, mut bytes) = (Vec::new(), 0);
            for some in entries.chunks(AHEAD_MAX) {
                let keys: Vec<_> =
                    some.iter().map(|entry| StorageKey::new(part.1, part.0, index::key(entry))).collect();
                load_all(node, keys.clone()).await;
                let mut throttle = Throttle::new(node.now());
                for (key, (entry, _)) in keys.iter().zip(some) {
                    throttle.next(node).await;
                    let picked = pick(key.key(), node.with_record(key, |records, store| records.durable(store, key))?);
                    bytes += picked.as_ref().map_or(0, |(_, bytes)| *bytes);
                    page.extend(picked.map(|(it, _)| it));
                    if bytes >= limit.bytes {
                        self.spans = Some(index::behind(spans, entry));
                        return Ok(Some(page));
                    }
                }
            }
            self.spans = entries.last().map(|(last, _)| index::behind(spans, last));
            self.is_over = entries.len() < limit.count;
            return Ok(Some(page));
        }
        let pick =
            move |key: &[u8], record| pick(key, record).map(|(it, bytes)| ((Bytes::copy_from_slice(key), it), bytes));
        let page = walk(node, self.walk.clone(), pick).await?;
        (self.walk.after, self.is_over) = (page.entries.last().map(|(key, _)| key.clone()), !page.more);
        Ok(Some(page.entries.into_iter().map(|(_, it)| it).collect()))
    }
}

/// The durable keys of some leaves behind `after`, in the order of the index. None while the part has no index.
pub(crate) async fn list(
    node: &Node<impl Env>,
    leaves: &Leaves,
    after: Option<&[u8]>,
    count_max: usize,
) -> Option<Page<Listed>> {
    let part = (leaves.bucket, leaves.partition);
    let after = after.map(|key| index::of_key(part, key)).unwrap_or_default();
    let spans = index::behind(index::of_leaves(part, &leaves.leaves), &after);
    let entries = node.disk.read_index(part, spans, count_max).await?;
    Some(Page { more: entries.len() == count_max, entries: entries.iter().map(index::listed).collect::<Option<_>>()? })
}
