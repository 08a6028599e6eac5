//! Walking over the records of one bucket in one partition, page by page.
//!
//! **Promise.** A page shows durable state only. Pages taken one behind the other show every key that was there all the
//! time exactly once, in byte order; keys that come or go meanwhile may or may not be shown.

use quorate_protocol::KeyRecord;
use quorate_protocol::replica::key::{PREFIX_BYTES, after_prefix, prefix};

use crate::store::engine::database::Database;
use crate::store::error::StoreError;
use crate::store::{Page, Walk};

/// Records that a walk passes before other threads have their turn. The system would leave it its core for
/// milliseconds, which requests on a small machine feel.
const IN_A_ROW: usize = 128;

/// What a walk in the background calls for each record.
fn giving_way() -> impl FnMut() {
    let mut passed = 0;
    move || {
        passed += 1;
        if passed % IN_A_ROW == 0 {
            std::thread::yield_now();
        }
    }
}

/// Builds a page of what `pick` makes of each stored key and value, and leaves out those of which it makes nothing.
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
    let (mut bytes, mut give_way) = (0, giving_way());
    while let Some((stored, value)) = walk.item() {
        give_way();
        if page.entries.len() >= limit.count || bytes >= limit.bytes {
            page.more = true;
            break;
        }
        let key = &stored[PREFIX_BYTES..];
        if wanted.wants(key)
            && let Some((entry, entry_bytes)) = pick(key, database.decode(stored, value)?)
        {
            page.entries.push(entry);
            bytes += entry_bytes;
        }
        walk.next();
    }
    walk.status().map_err(|error| database.failed(&engine, error))?;
    Ok(page)
}
