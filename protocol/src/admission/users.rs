//! Access control: users, rights and quotas. All nodes agree on them in the [layout](crate::membership::layout).
//!
//! **Promise.** A caller gets nothing that the layout in force does not allow. That is checked for each request, so a
//! change also applies to connections that are open.
//!
//! **Rules.**
//! - A cluster without TLS has no users: every caller may do anything.
//! - A node may do anything, until it is given up or has left.
//! - The user `admin` is always there, and may do anything.
//! - A login counts as long as its password, token or certificate does.
//! - Each right includes the lesser ones: a write may answer with what the key holds.

mod grant;
pub mod token;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use quorate_ring::NodeId;
use serde::{Deserialize, Serialize};

pub use self::grant::{Grant, InvalidGrant, Right};
use crate::admission::quota::Quota;
use crate::api::failure::Reason;
use crate::membership::layout::{Layout, Membership};
use crate::{BucketName, ClientId};

/// Most users. Every layout that nodes exchange contains all of them.
pub const USERS_MAX: usize = 1_000;
/// Most rights of one user.
const GRANTS_MAX: usize = 32;
/// Most tokens of one user.
pub const TOKENS_MAX: usize = 8;
/// Longest hash of a password, as text.
const HASH_BYTES_MAX: usize = 256;
/// How many of the 128 bits of a client id identify its user.
const OWNER_BITS: u32 = 48;

/// The name of a user: 1 to 64 of `a-z 0-9 _ - . @`, with a letter or digit first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct UserName(String);

/// The text cannot name a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a user's name has 1 to 64 lower-case letters, digits or _-.@ and begins with a letter or digit")]
pub struct InvalidUserName;

/// The BLAKE3 hash of something secret.
pub type Digest = [u8; 32];

/// One user's rights, credentials and quota.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct User {
    /// The user's rights.
    pub grants: Vec<Grant>,
    /// The Argon2 hash of the user's password, as a PHC string.
    pub password: Option<String>,
    /// The hashes of the user's [tokens](token), the oldest first. Tokens are random and long, so a fast hash is
    /// enough.
    pub tokens: Vec<Digest>,
    /// The user's quota: how much the user may ask of each node, and how much the keys that the user may write may
    /// hold.
    pub quota: Quota,
}

/// Users and quotas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Access {
    /// The users, with `admin`.
    pub users: BTreeMap<UserName, User>,
    /// The revocation time for each name, in seconds since 1970. A certificate of that name is invalid if it was issued
    /// up to that time.
    pub revoked: BTreeMap<UserName, u64>,
    /// The quota of each bucket that has one.
    pub quotas: BTreeMap<BucketName, Quota>,
}

/// The identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Principal {
    /// Any caller of a node without TLS.
    Anybody,
    /// A caller that has not logged in yet.
    Nobody,
    /// The holder of a node's certificate.
    Node(NodeId),
    /// A user, and the credential with which the user has logged in.
    User(UserName, Credential),
}

/// The credential with which a user has logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Credential {
    /// The password whose stored hash has this digest.
    Password(Digest),
    /// A login token, identified by its digest.
    Token(Digest),
    /// A certificate.
    Certificate {
        /// When the certificate was issued, in seconds since 1970.
        issued_s: u64,
        /// When the certificate expires, in seconds since 1970.
        expires_s: u64,
    },
}

/// A change of users or quotas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AccessChange {
    /// Creates or replaces a user.
    SetUser(UserName, User),
    /// Revokes a user's tokens, and the user's certificates that were issued up to the given second.
    Revoke(UserName, u64),
    /// Revokes a user's tokens and certificates like `Revoke`, and also removes the user.
    RemoveUser(UserName, u64),
    /// A bucket has this quota from now on.
    SetQuota(BucketName, Quota),
}

/// Why users and quotas do not change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum AccessRefusal {
    /// There is no such user.
    #[error("no user is called {0}; `quorate user add` makes one")]
    NoUser(UserName),
    /// The name is taken.
    #[error("there is a user {0} already; `quorate user set` changes it")]
    Exists(UserName),
    /// The cluster must keep its administrator.
    #[error("the user admin cannot be removed, and keeps the right admin:*")]
    AdminStays,
    /// A limit is reached.
    #[error("there may be {USERS_MAX} users, each with {GRANTS_MAX} rights and {TOKENS_MAX} tokens at most")]
    TooMany,
    /// Only a node of 0.1.3 says this, in a cluster that has not finalised that release.
    #[error("the cluster is older than its nodes of 0.1.3: restart all nodes at once, with this release")]
    NoBackupRight,
}

impl Default for Access {
    fn default() -> Self {
        let admin = User { grants: vec![Grant::EVERYTHING], ..User::default() };
        Self { users: [(UserName::admin(), admin)].into(), revoked: BTreeMap::new(), quotas: BTreeMap::new() }
    }
}

impl Access {
    /// Returns the access rules with `change` applied.
    ///
    /// # Errors
    /// The user is unknown, a limit is exceeded, or `admin` would lose its right.
    pub fn changed(&self, change: &AccessChange) -> Result<Self, AccessRefusal> {
        let mut next = self.clone();
        match change {
            AccessChange::SetUser(name, user) => {
                next.users.insert(name.clone(), user.clone());
                let is_large = user.grants.len() > GRANTS_MAX
                    || user.tokens.len() > TOKENS_MAX
                    || user.password.as_ref().is_some_and(|hash| hash.len() > HASH_BYTES_MAX);
                if is_large || next.users.len() > USERS_MAX {
                    return Err(AccessRefusal::TooMany);
                }
            }
            AccessChange::Revoke(name, at_s) | AccessChange::RemoveUser(name, at_s) => {
                next.users.get_mut(name).ok_or_else(|| AccessRefusal::NoUser(name.clone()))?.tokens.clear();
                next.revoked.insert(name.clone(), self.revoked.get(name).map_or(*at_s, |before| *before.max(at_s)));
                if matches!(change, AccessChange::RemoveUser(..)) {
                    next.users.remove(name);
                }
            }
            AccessChange::SetQuota(bucket, quota) if *quota == Quota::default() => _ = next.quotas.remove(bucket),
            AccessChange::SetQuota(bucket, quota) => _ = next.quotas.insert(bucket.clone(), *quota),
        }
        let has_admin =
            next.users.get(&UserName::admin()).is_some_and(|admin| admin.grants.contains(&Grant::EVERYTHING));
        if has_admin { Ok(next) } else { Err(AccessRefusal::AdminStays) }
    }

    /// Returns the access rules without the right [`Grant::BACKUP`], which earlier releases cannot decode, and the
    /// users that had this right.
    #[must_use]
    pub fn without_backup_right(&self) -> (Self, Vec<UserName>) {
        let (mut access, mut holders) = (self.clone(), Vec::new());
        for (name, user) in access.users.iter_mut().filter(|(_, user)| user.grants.contains(&Grant::BACKUP)) {
            user.grants.retain(|grant| *grant != Grant::BACKUP);
            holders.push(name.clone());
        }
        (access, holders)
    }

    /// Returns the user called `name`, if `credential` is valid at the second `now_s`.
    #[must_use]
    pub fn user(&self, name: &UserName, credential: Credential, now_s: u64) -> Option<&User> {
        self.users.get(name).filter(|user| match credential {
            Credential::Password(hash) => user.password.as_deref().map(digest) == Some(hash),
            Credential::Token(stored) => user.tokens.contains(&stored) && !token::has_expired(&stored, now_s),
            Credential::Certificate { issued_s, expires_s } => {
                now_s <= expires_s && self.revoked.get(name).is_none_or(|revoked_s| issued_s > *revoked_s)
            }
        })
    }
}

impl AccessChange {}

impl User {
    /// Returns the key prefixes in `bucket` that the user may write. No returned prefix begins with another.
    #[must_use]
    pub fn writable(&self, bucket: &BucketName) -> Vec<&[u8]> {
        let prefixes = self.grants.iter().map(|grant| (grant, grant.prefix()));
        let written = prefixes.filter(|(grant, prefix)| grant.covers(Right::Write, Some(bucket), prefix));
        let mut prefixes: Vec<&[u8]> = written.map(|(_, prefix)| prefix).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        prefixes
    }
}

impl Principal {
    /// Checks the login at this second. Returns the user, or none for a caller that may do anything.
    ///
    /// # Errors
    /// The login is missing or no longer valid.
    pub fn logged_in<'a>(&self, layout: &'a Layout, now_s: u64) -> Result<Option<&'a User>, Reason> {
        let is_gone = |node| {
            layout.is_former_member(node)
                || layout.members().get(&node).is_some_and(|it| it.membership == Membership::Lost)
        };
        match self {
            Self::Anybody => Ok(None),
            Self::Node(node) if !is_gone(*node) => Ok(None),
            Self::User(name, credential) => {
                layout.access().user(name, *credential, now_s).map(Some).ok_or(Reason::NotLoggedIn)
            }
            Self::Nobody | Self::Node(_) => Err(Reason::NotLoggedIn),
        }
    }

    /// Checks that the caller has a right over all keys that begin with `prefix`, in one bucket or in all.
    ///
    /// # Errors
    /// The caller is not logged in, or lacks the right.
    pub fn may(
        &self,
        layout: &Layout,
        now_s: u64,
        (right, bucket, prefix): (Right, Option<&BucketName>, &[u8]),
    ) -> Result<(), Reason> {
        let user = self.logged_in(layout, now_s)?;
        if user.is_none_or(|user| user.grants.iter().any(|grant| grant.covers(right, bucket, prefix))) {
            return Ok(());
        }
        Err(Reason::Denied { who: self.to_string(), right: Grant::shown(right, bucket, prefix) })
    }

    /// Whether the caller has logged in with a certificate of `admin`.
    #[must_use]
    pub fn has_admin_certificate(&self) -> bool {
        matches!(self, Self::User(name, Credential::Certificate { .. }) if *name == UserName::admin())
    }

    /// Returns the user's name, if the principal is a user.
    #[must_use]
    pub fn user_name(&self) -> Option<&UserName> {
        if let Self::User(name, _) = self { Some(name) } else { None }
    }
}

/// The digest of a token, or of the stored hash of a password.
#[must_use]
pub fn digest(secret: &str) -> Digest {
    blake3::hash(secret.as_bytes()).into()
}

impl UserName {
    /// The user who is always there.
    #[must_use]
    pub fn admin() -> Self {
        Self("admin".to_owned())
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Turns a random client id into one of this user. Nodes accept no other ids from the user: a caller that can use
    /// an operation's id can have the operation refused or forgotten.
    #[must_use]
    pub fn client(&self, random: ClientId) -> ClientId {
        let digest = digest(&self.0);
        let (first, _) = digest.split_first_chunk().expect("a digest has 32 bytes");
        let free = u128::MAX >> OWNER_BITS;
        ClientId(u128::from_be_bytes(*first) & !free | random.0 & free)
    }
}

impl TryFrom<String> for UserName {
    type Error = InvalidUserName;

    fn try_from(text: String) -> Result<Self, InvalidUserName> {
        let is_plain = |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
        let is_name = text.starts_with(is_plain) && text.chars().all(|other| is_plain(other) || "_-.@".contains(other));
        if is_name && text.len() <= 64 { Ok(Self(text)) } else { Err(InvalidUserName) }
    }
}

impl FromStr for UserName {
    type Err = InvalidUserName;

    fn from_str(text: &str) -> Result<Self, InvalidUserName> {
        text.to_owned().try_into()
    }
}

impl From<UserName> for String {
    fn from(name: UserName) -> Self {
        name.0
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anybody | Self::Nobody => f.write_str("an unknown caller"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::User(name, _) => write!(f, "user {name}"),
        }
    }
}

impl fmt::Display for User {
    /// Describes the user without showing the hash of any password or token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let grants: Vec<String> = self.grants.iter().map(Grant::to_string).collect();
        let password = if self.password.is_some() { "a" } else { "no" };
        write!(f, "rights [{}], {password} password, tokens {}, {}", grants.join(" "), self.tokens.len(), self.quota)
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for AccessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetUser(name, user) => write!(f, "set user {name}: {user}"),
            Self::Revoke(name, _) => write!(f, "revoke the tokens and certificates of user {name}"),
            Self::RemoveUser(name, _) => write!(f, "remove user {name}"),
            Self::SetQuota(bucket, quota) => write!(f, "set the quota of bucket {bucket}: {quota}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingEpoch;

    use super::*;
    use crate::membership::layout::{LayoutChange, LayoutRefusal};

    #[test]
    fn no_key_is_under_two_writable_prefixes() {
        let rights = ["write:default/ab", "read:default", "write:*/a", "write:default/b", "admin:other"];
        let user = User { grants: rights.map(|right| right.parse().expect("a right")).into(), ..User::default() };
        assert_eq!(user.writable(&BucketName::default_bucket()), [b"a", b"b"]);
        assert_eq!(user.writable(&"other".parse().expect("a name")), [b""]);
    }

    fn kim() -> UserName {
        "kim".parse().expect("a name")
    }

    fn after(layout: &Layout, change: AccessChange) -> Result<Layout, LayoutRefusal> {
        layout.changed(&LayoutChange::Access(change))
    }

    fn with_kim(password: &str) -> Layout {
        let grants = vec!["write:carts/kim:".parse().expect("a right")];
        let user = User { grants, password: Some(password.to_owned()), tokens: vec![digest("t")], ..User::default() };
        after(&Layout::of_groups(RingEpoch(1), []), AccessChange::SetUser(kim(), user)).expect("allowed")
    }

    #[test]
    fn a_login_counts_as_long_as_what_it_was_made_with() {
        let certificate = |issued_s| Credential::Certificate { issued_s, expires_s: 100 };
        let all =
            [Credential::Password(digest("old")), Credential::Token(digest("t")), certificate(10), certificate(11)];
        let count = |layout: &Layout, now_s| all.map(|it| Principal::User(kim(), it).logged_in(layout, now_s).is_ok());
        let layout = with_kim("old");
        assert_eq!(count(&layout, 50), [true; 4]);
        assert_eq!(count(&layout, 101), [true, true, false, false]);
        assert_eq!(count(&with_kim("new"), 50), [false, true, true, true]);
        assert_eq!(
            count(&after(&layout, AccessChange::Revoke(kim(), 10)).expect("allowed"), 50),
            [true, false, false, true]
        );
        let removed = after(&layout, AccessChange::RemoveUser(kim(), 10)).expect("allowed");
        assert_eq!(count(&removed, 50), [false; 4]);
        let again = after(&removed, AccessChange::SetUser(kim(), User::default())).expect("allowed");
        assert_eq!(count(&again, 50), [false, false, false, true], "a new user of the name has no old certificates");
    }

    #[test]
    fn a_refusal_names_the_right_that_is_missing() {
        let (layout, carts) = (with_kim("old"), "carts".parse().expect("a name"));
        let may = |right, key: &str| {
            let principal = Principal::User(kim(), Credential::Token(digest("t")));
            principal.may(&layout, 0, (right, Some(&carts), key.as_bytes())).map_err(|reason| reason.to_string())
        };
        assert_eq!(may(Right::Read, "kim:1"), Ok(()));
        assert_eq!(may(Right::Write, "lee:1"), Err("user kim lacks the right write:carts/lee:1".to_owned()));
        assert_eq!(Principal::Nobody.may(&layout, 0, (Right::Read, None, b"")), Err(Reason::NotLoggedIn));
    }

    #[test]
    fn somebody_can_always_manage_the_cluster() {
        let admin = UserName::admin;
        for change in [AccessChange::RemoveUser(admin(), 0), AccessChange::SetUser(admin(), User::default())] {
            assert_eq!(Access::default().changed(&change), Err(AccessRefusal::AdminStays));
        }
    }

    #[test]
    fn clients_of_different_users_have_different_names() {
        let [one, other] = [1, u128::MAX].map(|random| kim().client(ClientId(random)));
        assert!(one != other && kim().client(one) == one && UserName::admin().client(one) != one);
    }
}
