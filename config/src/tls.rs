//! `[tls]`: encrypted connections, and users.

use std::path::PathBuf;

use crate::reader::{Decoder, Subtable};

/// Encryption. Section `[tls]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Tls {
    /// `tls.directory`: where this node finds `authority.pem`, `secret` and its own certificate, as `quorate cert`
    /// makes them. Default: none; then nothing is encrypted, and whoever connects may do anything.
    pub directory: Option<PathBuf>,
}

impl Tls {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("tls", "[tls]", subtable);
        let directory = table.key("directory").or_unset("no encryption, and no users");
        table.finish();
        Self { directory }
    }
}
