//! Logins: how a caller identifies itself other than by a certificate, and why a node refuses a login.

use quorate_protocol::admission::login::Denied;
pub use quorate_protocol::admission::login::{Login, SECRET_BYTES_MAX};
use quorate_protocol::api::failure::Micros;
use serde::{Deserialize, Serialize};

use crate::tls_trouble::TlsTrouble;

/// Why a node does not let a caller in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum LoginRefusal {
    /// The caller does not speak TLS.
    #[error("this node speaks TLS only: name the cluster's authority.pem, and log in")]
    NoTls,
    /// The TLS handshake has failed. The caller learns of the failure through TLS.
    #[error(transparent)]
    Tls(TlsTrouble),
    /// The caller says nothing of itself.
    #[error("this cluster has users: log in with a certificate, a password or a token")]
    NoLogin,
    /// The name, the password or the token is wrong.
    #[error("wrong user name, password or token; or the token has expired, or was revoked")]
    Wrong,
    /// The login was not looked at.
    #[error(
        "too many failed logins of this user from this address; try again in {}",
        Micros(retry_after_ms.saturating_mul(1_000))
    )]
    Throttled {
        /// How long to wait before a retry, in milliseconds from the answer.
        retry_after_ms: u64,
    },
    /// The certificate is sound, and counts for nothing.
    #[error(
        "the certificate is revoked, or its user or node is not there; `quorate user list` shows the users. A \
         revocation also covers a new certificate whose start date lies before it"
    )]
    Revoked,
    /// Only a node may act for another caller, and the caller does not hold that node's certificate.
    #[error("the caller does not hold the certificate of the node that it claims to be")]
    NotThatNode,
    /// Only administrators may inject faults.
    #[error("making faults needs the right admin:*")]
    NoAdmin,
}

impl From<Denied> for LoginRefusal {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NoLogin => Self::NoLogin,
            Denied::Wrong => Self::Wrong,
            Denied::Throttled { retry_after_ms } => Self::Throttled { retry_after_ms },
            Denied::Revoked => Self::Revoked,
            Denied::NotThatNode => Self::NotThatNode,
        }
    }
}
