//! Version gates: one table says which protocol version has which feature.
//!
//! Code asks for a feature by name, as in `layout.version().has_receipts()`. Only the tables of messages and of stored
//! forms name versions. A feature that users miss until they finalise an upgrade has a sentence for them here, and
//! `tests/tidy` checks that `docs/manual/upgrade.md` lists exactly those sentences.

use super::ProtocolVersion;

/// Makes one method of [`ProtocolVersion`] for each feature, and the list of the users' sentences.
macro_rules! features {
    ($($since:ident { $($(#[$doc:meta])+ $name:ident $(else $missed:literal)?,)+ })+) => {
        impl ProtocolVersion {
            $($(
                $(#[$doc])+
                #[must_use]
                #[inline]
                pub fn $name(self) -> bool {
                    self >= Self::$since
                }
            )+)+

            /// What users miss until the cluster has each version, in the words of the manual.
            pub const MISSED_BEFORE: &[(Self, &str)] = &[$($($((Self::$since, $missed),)?)+)+];
        }
    };
}

features! {
    V22 {
        /// Whether the Redis port is linearizable where no weaker level is named.
        has_linearizable_defaults else "The Redis port works at the bucket's level, by default `quorum`.",
        /// Whether a read gives one value for siblings that plain puts have left, and fails for other siblings.
        has_plain_values else "Plain puts that overlap leave siblings, and HTTP answers siblings with status 300.",
        /// Whether every strict write is announced or offered, also one with a context.
        announces_all else "A retried write with a context can return after a delete, and so can any retried write \
            after a majority has restarted. A plain put at `quorum` always takes two round trips.",
        /// Whether each write with an idempotency key stores a receipt.
        has_receipts else "An idempotency key of a single write is remembered for 10 seconds to 10 minutes. The same \
            key with other content names another write.",
        /// Whether a bucket makes the copies that it wants as nodes join, and whether healing goes on without a bucket
        /// that has a copy on every node.
        has_wanted_copies else "A bucket gets no further copies when nodes join, and one with a copy on every node \
            stops healing.",
        /// Whether healing is on unless it was turned off, and nodes store for how long their peers have been away.
        heals_by_default else "A cluster that began with 0.1.2 or earlier does not heal until it is told to, and a \
            node that restarts forgets for how long its peers have been away.",
        /// Whether the ring is [even](quorate_ring::Headroom::is_even), and the layout's own copies survive a zone.
        places_evenly else "One zone may have most of the copies of a key, or of the layout, and more than 50 nodes \
            fill unevenly.",
        /// Whether a node that is cut off stops trusting its list of users, and stores the age of that list.
        expires_user_lists else "Lists of users never expire.",
        /// Whether the large values of a key with Paxos state are stored apart from its record.
        has_value_rows,
        /// Whether a collection moves into [pages](crate::pages) from 32 entries or 4 KiB on.
        pages_early,
        /// Whether a replica whose promise a proposer has not used refuses a state that lacks an eventual write.
        checks_late_acceptors,
    }
}
