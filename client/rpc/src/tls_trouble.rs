//! Failed TLS handshakes. Messages name them, so a build without the feature `tls` has this module too.

use std::io;

use serde::{Deserialize, Serialize};

/// The first byte of every TLS connection.
pub(crate) const HANDSHAKE: u8 = 0x16;

/// The answer of a node without TLS to a TLS handshake: the fatal alert `handshake_failure` (RFC 8446 §6). If the node
/// only hung up, the caller could not tell it from a node that has died.
pub(crate) const HANDSHAKE_FAILURE: [u8; 7] = [0x15, 3, 3, 0, 2, 2, 40];

/// Why there is no encrypted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum TlsTrouble {
    #[error("its certificate is of another authority")]
    Foreign,
    #[error("its certificate has expired, or is not valid yet")]
    Expired,
    #[error("its certificate is not made for this host; use an address that it names, or issue a new one")]
    OtherHost,
    #[error("it does not accept this side's certificate, which is of another authority")]
    OursForeign,
    #[error("it does not accept this side's certificate, which has expired or is not valid yet")]
    OursExpired,
    #[error("the TLS handshake failed; both sides must speak TLS 1.3")]
    Handshake,
}

impl TlsTrouble {
    /// The one that an error of a connection carries, if any.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        let cause = error.get_ref()?;
        #[cfg(feature = "tls")]
        if let Some(error) = cause.downcast_ref::<rustls::Error>() {
            return Some(Self::from(error));
        }
        cause.downcast_ref().copied()
    }
}
