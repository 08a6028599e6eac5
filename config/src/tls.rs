//! `[tls]`: encrypted connections, and users.

use std::path::PathBuf;
use std::time::Duration;

use crate::reader::{Decoder, Subtable};
use crate::setting::{HOUR, SECOND};

/// Encryption. Section `[tls]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Tls {
    /// `tls.directory`: where this node finds `authority.pem`, `secret` and its own certificate, as `quorate cert`
    /// makes them. Default: none; then nothing is encrypted, and whoever connects may do anything.
    pub directory: Option<PathBuf>,
    /// `tls.trust_users_for`: how long the node serves users after a majority last confirmed its list of users. A user
    /// who is removed while the node is cut off can use the node for that long.
    pub trust_users_for: Duration,
}

impl Tls {
    /// The default of `tls.trust_users_for`.
    pub const TRUST_USERS_FOR: Duration = HOUR;

    /// Finds `tls.trust_users_for` in the text of [`Config::render`](crate::Config::render), of whichever release.
    #[must_use]
    pub fn trust_users_for_in(rendered: &str) -> Option<Duration> {
        let value = rendered.lines().find_map(|line| line.strip_prefix("trust_users_for = \""))?;
        humantime::parse_duration(value.split_once('"')?.0).ok()
    }

    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        // Long enough to get over a clock that was reset to 1970.
        const LONGEST: Duration = Duration::from_hours(1_000_000);
        let mut table = decoder.table("tls", "[tls]", subtable);
        let directory = table.key("directory").or_unset("no encryption, and no users");
        let trust_users_for = table.key("trust_users_for").within(5 * SECOND, LONGEST).or(Self::TRUST_USERS_FOR);
        table.finish();
        Self { directory, trust_users_for }
    }
}
