//! Migration: brings a data directory of an earlier release into a format that the store opens.
//!
//! **Promise.** A kill at any point loses nothing, and the next start goes on. A directory of another node, or of an
//! unknown format, stays as it is.
//!
//! | format | step | what the running node does afterwards |
//! |---|---|---|
//! | 1 | [`format1`] copies the database | builds the indexes |
//! | 12 | [`formats12to14`] replaces the identity file | builds the repair index and the name index |
//! | 13, 14 | the same | builds the name index |
//! | 15 | none, so that the node can go back to the last release | |
//!
//! The indexes are built as after damage, see [`crate::store::repair::index`]. The layout of an earlier release is
//! migrated whenever it is decoded, because its bytes lie in Paxos states.

pub(super) mod format1;
mod formats12to14;

use quorate_config::Config;

use super::{Expected, Init, OpenError, StoreOptions};

/// Migrates the node's data directory if it has an earlier format, or finishes a migration that was interrupted. Leaves
/// any other directory untouched, for [`Store::open`](super::Store::open) to judge.
///
/// # Errors
/// Nothing is lost. Either the directory still has its format, or the next start finishes the migration.
pub(crate) fn migrate(config: &Config, init: Init, options: &StoreOptions) -> Result<(), OpenError> {
    let expected = Expected { cluster: config.cluster.id.to_string(), node: config.node.id };
    // This step comes first: an earlier release may have left its conversion of format 1 with an identity of format 12.
    formats12to14::migrate(&config.node.data_dir, &expected, init)?;
    format1::convert(config, init, options)
}
