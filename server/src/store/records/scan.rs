//! Partition scan: the records of one bucket in one partition, page by page.
//!
//! **Promise.** A page shows durable state only. Pages taken one behind the other show every key that was there all the
//! time exactly once, in byte order; keys that come or go meanwhile may or may not be shown.

use quorate_protocol::KeyRecord;
use quorate_protocol::replica::key::{PREFIX_BYTES, after_prefix, prefix};

use super::values::Reading;
use crate::store::engine::database::Database;
use crate::store::error::StoreError;
use crate::store::{Page, Walk};

/// A scan yields its thread after this many records. The scheduler would let it run for milliseconds, which delays
/// requests on a small machine.
const YIELD_EVERY: usize = 128;

/// Returns a function to call for each record. It yields every [`YIELD_EVERY`] calls.
fn yielder() -> impl FnMut() {
    let mut passed = 0;
    move || {
        passed += 1;
        if passed % YIELD_EVERY == 0 {
            std::thread::yield_now();
        }
    }
}

/// Builds a page from the records for which `pick` returns an entry.
pub(crate) fn page<T>(
    database: &Database,
    wanted @ Walk { part, after, limit, .. }: &Walk,
    mut pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)>,
) -> Result<Page<T>, StoreError> {
    let prefix = prefix(part.1, part.0);
    let first = [&prefix[..], &wanted.prefix].concat();
    // The least byte string above a key is the key with a zero byte behind it.
    let from = after.as_ref().map_or_else(|| first.clone(), |after| [&prefix[..], after, &[0]].concat());
    let engine = database.open_part(*part)?;
    let mut walk = engine.records_between(&from, after_prefix(&first));
    let mut page = Page { entries: Vec::new(), more: false };
    let (mut bytes, mut yield_if_due) = (0, yielder());
    while let Some((stored, value)) = walk.item() {
        yield_if_due();
        if page.entries.len() >= limit.count || bytes >= limit.bytes {
            page.more = true;
            break;
        }
        let key = &stored[PREFIX_BYTES..];
        if wanted.wants(key)
            && let (record, 1..) = database.decode((&engine, Reading::InWalk), stored, value)?
            && let Some((entry, entry_bytes)) = pick(key, record)
        {
            page.entries.push(entry);
            bytes += entry_bytes;
        }
        walk.next();
    }
    walk.status().map_err(|error| database.failed(&engine, error))?;
    Ok(page)
}
