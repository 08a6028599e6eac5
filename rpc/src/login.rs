//! How a caller says who it is, beside a certificate, and why it is not believed.

use std::fmt;

use quorate_node::access::Principal;
use quorate_protocol::outcome::Micros;
use serde::{Deserialize, Serialize};

use crate::tls::TlsTrouble;

/// Longest password or token, in bytes.
pub const SECRET_BYTES_MAX: usize = 512;

/// Who a caller claims to be. It counts in place of a certificate.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Login {
    /// A user, with its password or one of its tokens.
    Secret {
        /// The user's name.
        user: String,
        /// The password or token.
        secret: String,
    },
    /// A node asks for somebody who has logged in at one of its doors.
    For(Principal),
}

impl Login {
    /// Whether a secret has the form of a token.
    #[must_use]
    pub fn is_token(secret: &str) -> bool {
        let is_random = |digits: &str| digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        secret.rsplit_once('.').is_some_and(|(_, digits)| is_random(digits))
    }

    /// By a token, which is its user's name, a dot, and random digits.
    #[must_use]
    pub fn token(token: &str) -> Self {
        let (user, _) = token.rsplit_once('.').unwrap_or_default();
        Self::Secret { user: user.to_owned(), secret: token.to_owned() }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Secret { user, .. } => write!(f, "Login({user:?})"),
            Self::For(principal) => write!(f, "Login(for {principal})"),
        }
    }
}

/// Why a node does not let a caller in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum LoginRefusal {
    /// The caller does not speak TLS.
    #[error("this node speaks TLS only: name the cluster's authority.pem, and log in")]
    NoTls,
    /// The handshake has failed. The caller hears of it by TLS.
    #[error(transparent)]
    Tls(TlsTrouble),
    /// The caller says nothing of itself.
    #[error("this cluster has users: log in with a certificate, a password or a token")]
    NoLogin,
    /// The name, the password or the token is wrong.
    #[error("wrong user name, password or token")]
    Wrong,
    /// The login was not looked at.
    #[error(
        "too many failed logins of this user from this address; try again in {}",
        Micros(retry_after_ms.saturating_mul(1_000))
    )]
    Throttled {
        /// In milliseconds from the answer.
        retry_after_ms: u64,
    },
    /// The certificate is sound, and counts for nothing.
    #[error("the certificate is revoked, or its user or node is not there; `quorate user list` shows the users")]
    Revoked,
    /// Only a node may.
    #[error("the caller does not hold the certificate of the node that it claims to be")]
    NotThatNode,
    /// Faults are for administrators.
    #[error("making faults needs the right admin:*")]
    NoAdmin,
}
