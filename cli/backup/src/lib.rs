//! The files of backups, in a directory or an S3 store: how they are written, read, compacted and pruned.
//!
//! ```text
//!   cluster snapshot --fingerprints--+--> keys that differ --> pages of one layer --> read back --> manifest
//!   the index of the backup before --+
//! ```
//!
//! A backup holds values, and nothing by which nodes vote: no dots, promises or identities. `quorate backup` supplies
//! the [snapshot](pass::Source), and restores by ordinary writes. See `docs/internals/design/backups.md`.

mod archive;
pub mod collections;
pub mod compaction;
mod encryption;
mod error;
mod index;
pub mod layers;
mod manifest;
pub mod pass;
mod pin;
mod place;
pub mod prune;
mod s3;
mod spool;
#[cfg(test)]
mod tests;

pub use archive::Archive;
pub use encryption::Identities;
pub use error::ArchiveError;
pub use index::Index;
pub use manifest::{FORMAT, Layer, Manifest, Page, Summary};
pub use pin::Pin;

/// Tells the user something that is no error.
pub type Note = fn(std::fmt::Arguments<'_>);

/// Is told how many keys are done.
pub type Progress<'a> = &'a mut dyn FnMut(u64);
