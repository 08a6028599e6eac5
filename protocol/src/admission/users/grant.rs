//! Grants: one right of a user, written `RIGHT:BUCKET` or `RIGHT:BUCKET/PREFIX`. The bucket `*` stands for all.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::BucketName;

/// Longest prefix of a right, in bytes.
const PREFIX_BYTES_MAX: usize = 128;

/// The kind of access that a grant allows. `Write` includes `Read`, and `Admin` includes all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Right {
    /// Read, scan and watch keys.
    Read,
    /// Change keys.
    Write,
    /// Make and change a bucket. Over all buckets: manage nodes, users and quotas.
    Admin,
    /// Make backups. Exists only over all buckets, and from cluster version 21 on.
    Backup,
}

/// A right over some keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Grant {
    right: Right,
    /// The bucket to which the grant applies, or `None` for all buckets.
    bucket: Option<BucketName>,
    prefix: String,
}

/// The text cannot be parsed as a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "write read:BUCKET, write:BUCKET or admin:BUCKET, with * for all buckets, or backup:*; read and write may have a \
     prefix of up to {PREFIX_BYTES_MAX} bytes, as in write:default/cart:"
)]
pub struct InvalidGrant;

impl Right {
    const NAMES: [(Self, &str); 4] =
        [(Self::Read, "read"), (Self::Write, "write"), (Self::Admin, "admin"), (Self::Backup, "backup")];

    fn includes(self, other: Self) -> bool {
        self == other || matches!((self, other), (Self::Admin, _) | (Self::Write, Self::Read))
    }
}

impl Grant {
    /// The grant `admin:*`.
    pub const EVERYTHING: Self = Self { right: Right::Admin, bucket: None, prefix: String::new() };

    /// `backup:*`. No release before protocol version 21 can decode a user that has this right.
    pub const BACKUP: Self = Self { right: Right::Backup, bucket: None, prefix: String::new() };

    pub(super) fn prefix(&self) -> &[u8] {
        self.prefix.as_bytes()
    }

    pub(super) fn covers(&self, right: Right, bucket: Option<&BucketName>, prefix: &[u8]) -> bool {
        let is_of_bucket = self.bucket.is_none() || self.bucket.as_ref() == bucket;
        self.right.includes(right) && is_of_bucket && prefix.starts_with(self.prefix.as_bytes())
    }

    /// The least right that allows something, as text for people.
    pub(super) fn shown(right: Right, bucket: Option<&BucketName>, prefix: &[u8]) -> String {
        let prefix = prefix[..prefix.len().min(PREFIX_BYTES_MAX)].escape_ascii().to_string();
        Self { right, bucket: bucket.cloned(), prefix }.to_string()
    }
}

impl FromStr for Grant {
    type Err = InvalidGrant;

    fn from_str(text: &str) -> Result<Self, InvalidGrant> {
        let (named, keys) = text.split_once(':').ok_or(InvalidGrant)?;
        let (right, _) = Right::NAMES.into_iter().find(|(_, name)| *name == named).ok_or(InvalidGrant)?;
        let (bucket, prefix) = keys.split_once('/').unwrap_or((keys, ""));
        let bucket = if bucket == "*" { None } else { Some(bucket.parse().or(Err(InvalidGrant))?) };
        let fits = match right {
            Right::Read | Right::Write => prefix.len() <= PREFIX_BYTES_MAX,
            Right::Admin => prefix.is_empty(),
            Right::Backup => keys == "*",
        };
        if fits { Ok(Self { right, bucket, prefix: prefix.to_owned() }) } else { Err(InvalidGrant) }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ((_, right), bucket) = (Right::NAMES[self.right as usize], self.bucket.as_ref());
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "{right}:{}{slash}{}", bucket.map_or("*", BucketName::as_str), self.prefix)
    }
}

impl TryFrom<String> for Grant {
    type Error = InvalidGrant;

    fn try_from(text: String) -> Result<Self, InvalidGrant> {
        text.parse()
    }
}

impl From<Grant> for String {
    fn from(grant: Grant) -> Self {
        grant.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_covers_lesser_rights_over_fewer_keys() {
        let covers = |held: &str, wanted: &str| {
            let [held, wanted] = [held, wanted].map(|text| text.parse::<Grant>().expect("a right"));
            held.covers(wanted.right, wanted.bucket.as_ref(), wanted.prefix.as_bytes())
        };
        for (more, less) in [
            ("write:a", "read:a"),
            ("admin:a", "write:a/x"),
            ("read:*", "read:a"),
            ("read:a/x", "read:a/xy"),
            ("read:*/x", "read:b/x"),
            ("admin:*", "admin:a"),
            ("admin:*", "backup:*"),
        ] {
            assert!(covers(more, less) && !covers(less, more), "{more} {less}");
        }
        assert!(!covers("admin:a", "read:ab") && !covers("write:a/x", "read:a/y"));
        assert!(!covers("backup:*", "read:a") && !covers("write:*", "backup:*") && !covers("admin:a", "backup:*"));
    }

    #[test]
    fn a_right_is_written_as_it_is_read() {
        for text in ["read:*", "write:default/a/b:c", "admin:carts", "backup:*"] {
            assert_eq!(text.parse::<Grant>().map(String::from).as_deref(), Ok(text));
        }
        for text in ["read", "read:", "all:*", "admin:a/x", "read:A", "backup:a", "backup:*/x"] {
            assert_eq!(text.parse::<Grant>(), Err(InvalidGrant), "{text}");
        }
    }
}
