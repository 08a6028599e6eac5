//! Migration of data formats 12, 13 and 14, which releases 0.1.0 to 0.1.2 wrote.
//!
//! Every record of these formats is one of the present format. So the one step is to replace the identity file, which
//! is atomic. The earlier release refuses the directory from then on, before the node has written anything new.

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

use quorate_protocol::ProtocolVersion;

use crate::store::directory::identity::{self, Identity};
use crate::store::directory::{compare, failed, read_identity, take_lock};
use crate::store::{Expected, Init, OpenError};

const FORMATS: RangeInclusive<u32> = 12..=14;

/// Raises the format of the directory, if it has one of these formats and belongs to the `expected` node.
pub(super) fn migrate(directory: &Path, expected: &Expected, init: Init) -> Result<(), OpenError> {
    if old_format(directory).is_none() {
        return Ok(());
    }
    let _lock = take_lock(directory)?;
    let Some(from) = old_format(directory) else { return Ok(()) };
    let file = directory.join(identity::FILE);
    let text = fs::read(&file).map_err(|error| failed(directory, "read", &file, error))?;
    let identity = Identity::parse_as(&text, ProtocolVersion::NEWEST)
        .map_err(|source| OpenError::IdentityDamaged { directory: directory.to_owned(), source })?;
    if init == Init::Fresh {
        let Identity { cluster, node, .. } = identity;
        return Err(OpenError::AlreadyInitialised { directory: directory.to_owned(), cluster, node });
    }
    compare(directory, &identity, expected)?;
    identity.write(directory).map_err(|error| failed(directory, "write", &file, error))?;
    tracing::info!(
        directory = %directory.display(),
        from,
        to = identity::FORMAT,
        "the data directory is migrated: its peers must run this release too"
    );
    Ok(())
}

fn old_format(directory: &Path) -> Option<u32> {
    match read_identity(directory) {
        Err(OpenError::UnsupportedFormat { found, .. }) if FORMATS.contains(&found) => Some(found),
        Ok(_) | Err(_) => None,
    }
}
