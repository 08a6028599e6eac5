//! Version gates: one table says which protocol version has which feature.
//!
//! Code asks for a feature by name, as in `layout.version().has_feeds()`. Only the tables of messages and of stored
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
    V19 {
        /// Whether large collections lie in pages, and clients read parts of them.
        has_pages else "A collection has at most 1 MiB, which is 29,000 members of 20 bytes; a larger one cannot be \
            restored. `Command::Remove` does not work on a list.",
        /// Whether a transaction may have many keys, list keys, and leave the outcome to a primary key.
        has_large_transactions else "A transaction has at most 128 keys, 32 KiB of key names and 1 MiB of values. \
            Redis's `FLUSHDB` and `FLUSHALL` are not atomic, nor is a larger `MSET` or `DEL`. A script or `MULTI` \
            cannot list or flush keys.",
        /// Whether a replica tells a strict read that its reply may lack a linearizable write.
        marks_undecided else "A read at `quorum` or `all` may \
            [miss a linearizable write](levels.md#levels-mixed-on-one-key) for a moment. A Redis client does see the \
            writes that went through its own node.",
        /// Whether nodes can be placed in regions.
        has_regions else "There are no regions.",
        /// Whether a bucket can be cleared or removed.
        has_clears else "No bucket can be cleared or removed.",
        /// Whether a node with a lost disk can be rebuilt under its name.
        has_rebuilds else "A node with a lost disk cannot be rebuilt: \
            [replace the node](run-nodes.md#under-a-new-name).",
        /// Whether moves have a rate.
        has_move_rate else "Moves have no rate, and are much slower under load.",
        /// Whether nodes take snapshots for a backup.
        has_snapshots else "A backup reads each key at another moment, and may hold part of a transaction or log. The \
            command says so; its JSON has `\"one_instant\": false`. `prune` counts such backups, and those of 0.1.0 \
            itself, as a cluster of their own.",
        /// Whether a data directory keeps the index that repair reads.
        has_repair_index else "After each start, a node reads a whole partition before it syncs that partition, which \
            can take minutes. The node also reads the keys of size quotas again.",
        /// Whether a peer sends its purge summary in pages.
        has_purge_pages,
        /// Whether the Redis gateways of two nodes exchange messages.
        has_gateway_messages,
        /// Whether a node tells clients the cluster's time.
        has_cluster_time,
    }
    V20 {
        /// Whether a write announces its dot, so that a retry supersedes its earlier attempts.
        has_announcements else "The promise that [a put at `quorum` replaces earlier puts](levels.md#a-put-replaces) \
            does not hold. A put or delete without a context first reads a majority only if its coordinator has the \
            new binary. Even then, a retried put may leave the old value as a sibling, and a retried delete may fail.",
        /// Whether a bucket can have a change feed.
        has_feeds else "There are no change feeds, and no local reads at `within:T`.",
        /// Whether a scan can have an end, and run backwards.
        has_range_ends else "There are no scans with `--before` or `--reverse`.",
        /// Whether requests carry their traces.
        has_traces else "There are no traces across nodes.",
        /// Whether a removed node id can join again.
        lets_ids_return else "A removed node id cannot return.",
        /// Whether a node that restarts alone serves weak levels.
        serves_alone else "A node that [restarts alone](run-nodes.md#every-later-start) waits.",
        /// Whether a clear or a backup can do without a bucket that has lost its majority.
        spares_lost_buckets else "No bucket can be cleared while another bucket lacks a majority.",
        /// Whether a replica answers a strict read with a digest.
        has_digest_reads,
        /// Whether two nodes may share several sockets for requests.
        has_several_sockets,
        /// Whether a node reports its slow log and its top keys.
        has_activity,
    }
    V21 {
        /// Whether transactions take fencing tokens, and functions an expiry.
        has_fences_and_expiring_functions else "These requests are refused, and nothing is applied: a transaction \
            with a [fencing token](locks.md), an `incr` or `append` with an expiry, and a transaction that sets the \
            expiry of a key without putting the key. The Rust error is `Error::NeedsUpgrade`.",
        /// Whether a user can have the right `backup:*`.
        has_backup_right else "The right `backup:*` is refused.",
        /// Whether a proposer may offer a state, and so needs one round trip.
        has_offers,
        /// Whether a vote has the key names of its transaction packed.
        has_packed_names,
        /// Whether tokens can expire.
        has_expiring_tokens else "Tokens cannot expire.",
        /// Whether the cluster replaces dead nodes by itself.
        has_self_healing else "The cluster replaces no dead node by itself.",
        /// Whether nodes report their links, views and diagnostics, and so find out who is impaired.
        has_node_reports,
        /// Whether a restore is written to the audit log.
        audits_restores,
        /// Whether a page of the feed asks witnesses, and says how fresh its consumer is.
        has_witnesses,
        /// Whether the change log has entries for values that have expired.
        logs_expiry,
        /// Whether a node that is no replica forwards a read at `within:T`.
        forwards_bounded_reads,
        /// Whether a weak read tells the replica what its session has seen.
        has_session_reads,
        /// Whether replicas keep traces of the blind writes that they have stored.
        has_write_traces,
        /// Whether the id of an idempotency key follows from a command's meaning, and not from its words.
        has_ids_by_meaning,
        /// Whether a data directory keeps an index of key names.
        has_name_index,
        /// Whether each node that a scan asks gets a share of the scan's bytes.
        has_scan_shares,
        /// Whether replicas answer a scan of names with digests.
        has_scan_digests,
        /// Whether a watch asks only the replicas of its keys.
        has_narrow_watches,
        /// Whether the layout omits the groups that no bucket uses.
        omits_unused_groups,
    }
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
        heals_by_default else "A cluster of 0.1.2 or earlier does not heal until it is told to, and a node that \
            restarts forgets for how long its peers have been away.",
        /// Whether the ring is [even](quorate_ring::Headroom::is_even), and the layout's own copies survive a zone.
        places_evenly else "One zone may have most of the copies of a key, or of the layout, and more than 50 nodes \
            fill unevenly.",
        /// Whether a node that is cut off stops trusting its list of users, and stores the age of that list.
        expires_user_lists else "Lists of users never expire.",
    }
}
