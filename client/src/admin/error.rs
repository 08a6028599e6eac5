//! Errors of bucket administration: why a request failed, and whether it may have been applied.

use quorate_protocol::api::bucket::InvalidBucketName;
use quorate_protocol::api::failure::{Outcome, Reason};
use quorate_protocol::membership::layout::{BucketRefusal, LayoutRefusal};
use quorate_rpc::kv::NotChanged;

use crate::error::Error;

/// A bucket was not created, or its feed was not turned on. Sending the request again is always safe.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot set up bucket {bucket:?}: {problem}. {outcome}")]
pub struct BucketError {
    pub(super) bucket: String,
    pub(super) problem: Box<BucketProblem>,
    pub(super) outcome: Outcome,
}

impl BucketError {
    /// Why the request failed.
    #[must_use]
    pub fn problem(&self) -> &BucketProblem {
        &self.problem
    }

    /// Whether the request has changed anything. After [`Outcome::Unknown`] the bucket may exist, with or without its
    /// feed; the same request completes it.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Whether the same request may succeed later, because nodes were down or busy.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.problem.is_transient()
    }
}

/// Why a request about a bucket failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BucketProblem {
    /// No bucket can have this name.
    #[error(transparent)]
    InvalidName {
        /// The name, and the rule for names.
        source: InvalidBucketName,
    },
    /// The bucket exists, and differs in a setting that the request names.
    #[error("it exists with other settings; `quorate bucket list` shows them, and `quorate bucket set` changes them")]
    Exists,
    /// The bucket whose feed was asked for does not exist.
    #[error("there is no such bucket")]
    NoBucket,
    /// The cluster cannot have such a bucket, as with five replicas on three nodes.
    #[error("{refusal}")]
    Refused {
        /// Why the cluster refused the bucket.
        refusal: LayoutRefusal,
    },
    /// The user lacks the right `admin:BUCKET`, or the login has ended.
    #[error("{reason}")]
    Denied {
        /// Why the request was denied.
        reason: Reason,
    },
    /// The cluster has a secret and no TLS, and the request has not proven that secret.
    #[error(
        "this cluster has a secret and no users, so only a caller who proves that secret may change buckets; use \
         `quorate bucket` with --config, or give the cluster TLS and this program the right admin:BUCKET"
    )]
    NeedsSecret,
    /// The nodes did not agree before the deadline: most of them are down, or other changes came first.
    #[error("{answer}")]
    NotAgreed {
        /// The last answer of a node.
        answer: NotChanged,
    },
    /// No node could be asked before the deadline.
    #[error("{error}")]
    Unanswered {
        /// The last failure.
        error: Error,
    },
    /// The deadline passed during the first attempt.
    #[error("no answer before the deadline")]
    TimedOut,
}

impl BucketProblem {
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::NotAgreed { .. } | Self::Unanswered { .. } | Self::TimedOut)
    }
}

impl From<LayoutRefusal> for BucketProblem {
    fn from(refusal: LayoutRefusal) -> Self {
        match refusal {
            LayoutRefusal::Bucket(BucketRefusal::Exists { .. }) => Self::Exists,
            LayoutRefusal::Bucket(BucketRefusal::NoBucket { .. }) => Self::NoBucket,
            // A node that is down may still serve a removed bucket of this name.
            LayoutRefusal::Clear(_) => Self::NotAgreed { answer: refusal.into() },
            refusal => Self::Refused { refusal },
        }
    }
}

impl From<NotChanged> for BucketProblem {
    fn from(answer: NotChanged) -> Self {
        match answer {
            NotChanged::Refused(refusal) => refusal.into(),
            NotChanged::Denied(reason) => Self::Denied { reason },
            NotChanged::NotProven => Self::NeedsSecret,
            answer => Self::NotAgreed { answer },
        }
    }
}

impl From<Error> for BucketProblem {
    fn from(error: Error) -> Self {
        match (&error, error.reason()) {
            (_, Some(reason)) if reason.is_denial() => Self::Denied { reason: reason.clone() },
            (Error::Unreachable { nodes, .. }, _) if nodes.iter().any(|node| node.error.is_refusal()) => {
                Self::Denied { reason: Reason::NotLoggedIn }
            }
            _ => Self::Unanswered { error },
        }
    }
}
