//! Logins: who a caller claims to be, and why a node denies it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::admission::users::Principal;

/// Longest password or token, in bytes.
pub const SECRET_BYTES_MAX: usize = 512;

/// The identity that a caller claims. A login counts in place of a certificate.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Login {
    /// A user, with its password or one of its tokens.
    Secret {
        /// The user's name.
        user: String,
        /// The password or token.
        secret: String,
    },
    /// A node acts for a caller that has logged in at one of the node's gateways.
    For(Principal),
}

impl Login {
    /// Whether a secret has the form of a token.
    #[must_use]
    pub fn is_token(secret: &str) -> bool {
        let is_random = |digits: &str| digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        secret.rsplit_once('.').is_some_and(|(_, digits)| is_random(digits))
    }

    /// Builds a login from a token, which consists of the user's name, a dot, and random digits.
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

/// Why a node denies a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// The caller gave no credentials.
    NoLogin,
    /// The name, the password or the token is wrong.
    Wrong,
    /// The caller has tried too many wrong secrets.
    Throttled {
        /// How long the caller stays blocked, in milliseconds.
        retry_after_ms: u64,
    },
    /// The caller's certificate is no longer valid.
    Revoked,
    /// Only a node may act for another caller.
    NotThatNode,
}
