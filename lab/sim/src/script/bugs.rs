//! Planted bugs that random runs find too seldom, each with the script that reproduces the bug. For these bugs several
//! operations must meet within a few messages, in one order of many.

use quorate_protocol::Defect;

use super::Transcript;

/// A planted bug, and the script that shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BugScript {
    /// The planted bug that the script shows.
    pub bug: Defect,
    /// The script's path below `lab/sim/tests/scripts/`.
    pub name: &'static str,
    /// The text of the script.
    pub script: &'static str,
}

macro_rules! told {
    ($bug:ident, $name:literal) => {
        BugScript { bug: Defect::$bug, name: $name, script: include_str!(concat!("../../tests/scripts/", $name)) }
    };
}

/// All planted bugs that have a script.
pub const BUG_SCRIPTS: [BugScript; 53] = [
    told!(OldRoundJoined, "linearizable/joining_a_round_with_older_promises_is_caught"),
    told!(GoneDroppedAfterCrash, "versions/dropping_the_note_of_a_count_from_before_a_crash_is_caught"),
    told!(ReadContextNotPartial, "versions/taking_the_context_of_a_replica_with_a_gap_for_whole_is_caught"),
    told!(CleanJudgedByReplier, "linearizable/judging_by_what_the_replier_has_accepted_is_caught"),
    told!(StateSizeIgnored, "linearizable/agreeing_on_more_than_a_message_carries_is_caught"),
    told!(CleanStopAfterFullDisk, "disk/clean_stop_after_a_full_disk_is_caught"),
    told!(WriteMissesChosen, "linearizable/deleting_without_what_was_chosen_is_caught"),
    told!(LateOfferStored, "retry/storing_a_late_offer_is_caught"),
    told!(UnsureRetryGoesOn, "retry/going_on_without_all_replicas_is_caught"),
    told!(EarlierAttemptNotCovered, "retry/not_covering_a_stranded_attempt_is_caught"),
    told!(EarlierAnswerEndsWrite, "retry/ending_a_write_by_an_earlier_answer_is_caught"),
    told!(OldCopyAccepted, "identity/accepting_an_old_copy_of_a_disk_is_caught"),
    told!(ProvisionalReplicaVotes, "identity/counting_a_provisional_replica_for_a_quorum_is_caught"),
    told!(ProvisionalKeepsEpoch, "identity/continuing_a_key_epoch_of_a_snapshot_is_caught"),
    told!(ProvisionalCountsEpochs, "identity/drawing_key_epochs_from_a_snapshot_is_caught"),
    told!(ProvisionalEpochContinued, "identity/continuing_a_provisional_key_epoch_is_caught"),
    told!(ProvisionalRevives, "identity/showing_a_session_a_purged_value_of_a_snapshot_is_caught"),
    told!(FirstWordTrusted, "identity/trusting_the_first_word_about_a_disk_is_caught"),
    told!(PurgedOperationsForgotten, "linearizable/forgetting_the_operations_of_a_purged_key_is_caught"),
    told!(PurgedAskedOnce, "purge/asking_once_whether_a_key_is_deleted_is_caught"),
    told!(PurgedDuringRead, "purge/reading_past_a_purge_is_caught"),
    told!(PurgedOpenRunWhole, "purge/purging_the_whole_run_of_a_fallback_is_caught"),
    told!(PurgedOpenRunUntold, "purge/not_telling_which_runs_are_open_is_caught"),
    told!(PurgedFallbackTrusted, "purge/ending_the_run_of_a_fallback_that_became_a_home_is_caught"),
    told!(ExpiredRevived, "expiry/reviving_an_expired_value_by_repair_is_caught"),
    told!(ExpiryNotAgreed, "expiry/reading_an_expired_value_without_a_round_is_caught"),
    told!(UndecidedNotTaken, "members/moving_without_what_is_undecided_is_caught"),
    told!(OldEpochServed, "members/serving_an_old_ring_epoch_is_caught"),
    told!(NewMajorityCounts, "members/counting_only_the_new_majority_is_caught"),
    told!(CounterBeforeEpoch, "members/comparing_counters_before_ring_epochs_is_caught"),
    told!(OneFullHomeEnough, "members/moving_when_one_home_is_full_is_caught"),
    told!(OldHomeCountsAsFull, "members/counting_an_old_home_as_full_is_caught"),
    told!(EarlyComparisonCounts, "members/counting_a_comparison_from_before_the_move_is_caught"),
    told!(NewUndecidedNotTaken, "members/moving_without_what_became_undecided_meanwhile_is_caught"),
    told!(TakenCountsAgain, "members/counting_what_an_aborted_move_took_is_caught"),
    told!(TakenNotSynced, "members/being_full_before_the_sync_is_caught"),
    told!(LeftUntaken, "members/leaving_without_handing_over_is_caught"),
    told!(LeftWithHints, "members/leaving_with_hints_is_caught"),
    told!(LeaverCountsHints, "members/counting_the_hints_of_a_node_that_leaves_is_caught"),
    told!(LeftToOneHome, "members/leaving_a_write_to_one_home_is_caught"),
    told!(LeftDuringMove, "members/taking_from_a_former_home_only_during_the_move_is_caught"),
    told!(LayoutNotStored, "members/answering_by_a_layout_that_is_not_stored_is_caught"),
    told!(LayoutDroppedWithRecords, "members/dropping_the_layout_with_the_records_is_caught"),
    told!(LayoutDroppedWithRegister, "members/dropping_all_of_the_register_is_caught"),
    told!(UnchosenLayoutUsed, "members/acting_by_a_layout_that_is_not_chosen_is_caught"),
    told!(StickyInMixedBucket, "linearizable/skipping_prepare_in_a_mixed_bucket_is_caught"),
    told!(BallotReusedAfterRestart, "linearizable/counting_ballots_from_the_start_again_is_caught"),
    told!(FilledFromOne, "members/filling_from_one_old_home_is_caught"),
    told!(EachQuorumBySum, "regions/counting_all_regions_together_is_caught"),
    told!(EmptyHalfIsMet, "regions/reading_a_new_region_before_it_is_filled_is_caught"),
    told!(LocalWithoutEpoch, "regions/counting_a_local_write_by_an_old_layout_is_caught"),
    told!(FillIgnoresRegions, "regions/dropping_a_region_without_pulling_from_it_is_caught"),
    told!(FinishIgnoresRegions, "regions/ending_a_move_without_the_new_region_is_caught"),
];

impl BugScript {
    /// The script of a bug, if it has one here.
    pub fn of(bug: Defect) -> Option<&'static Self> {
        BUG_SCRIPTS.iter().find(|told| told.bug == bug)
    }

    /// Performs the script.
    ///
    /// # Panics
    /// The script cannot be performed. A test of this crate performs every script.
    pub fn play(&self) -> Transcript {
        Transcript::perform(self.script).expect("a script that is written down has been performed")
    }
}
