//! The cluster that scripts are played on.

use std::collections::BTreeSet;

use quorate_protocol::Level;
use quorate_protocol::limits::STATE_BYTES_MAX;
use quorate_protocol::options::{Awkward, Options as CoreOptions};

use super::command::Cast;
use super::{CLIENTS, KEY};
use crate::options::{
    ClientOptions, KeyOptions, LevelMix, Limits, NetworkOptions, NodeOptions, Options, Traffic, Workload,
};

/// A quick, steady cluster with patient clients.
pub(super) fn options(cast: &Cast) -> Options {
    let levels = LevelMix { reads: vec![Level::One], writes: vec![Level::One] };
    let workload = if cast.bucket.is_some() { Workload::Mixed } else { Workload::Register };
    let state_bytes_max = cast.state_bytes.unwrap_or(STATE_BYTES_MAX);
    let key = KeyOptions { workload, levels, write_mode: cast.bucket.unwrap_or_default(), syncs_weak: true };
    // A script steers both phases of a round.
    let awkward = Awkward { never_offers: !cast.offers, ..Awkward::default() };
    Options {
        seed: 0,
        limits: Limits { defect: cast.defect, ..Limits::default() },
        nodes: cast.nodes,
        replicas: cast.replicas,
        traffic: match (cast.is_counter, cast.is_movable) {
            (true, _) => Traffic::Types,
            (_, true) => Traffic::Membership,
            _ => Traffic::Mixed,
        },
        has_moves: cast.is_movable,
        has_ring: false,
        keys: vec![key; usize::from(KEY.0) + 1],
        clients: CLIENTS,
        operations: 0,
        chaos_micros: 0,
        faults: BTreeSet::new(),
        network: NetworkOptions {
            delay_micros_min: 1_000,
            delay_micros_max: 1_000,
            loss_permille: 0,
            duplicate_permille: 0,
            tail_permille: 0,
            tail_micros: 0,
            answer_bytes_max: 2 * state_bytes_max,
        },
        node: NodeOptions {
            hedges: false,
            is_large: false,
            recounts: false,
            has_index: true,
            has_journal: false,
            has_traces: false,
            read_micros_max: 0,
            // The lowest draw is a tenth of this maximum.
            sync_micros_max: 20_000,
            hedge_after_micros: 50_000,
            hint_after_micros: 1_000_000,
            hints_max: 100,
            hint_batch_max: 10,
            hint_age_ms_max: 3_600_000,
            siblings_max: 8,
            background_repair_permille: 0,
            // By default a fallback forgets a key as soon as the key has been handed off.
            fallback_keys_max: cast.fallback_keys.unwrap_or(0),
            resend_micros: 400_000,
            late_micros: 60_000_000,
            drift_ppm_max: 0,
            compares: false,
            takes_turns: false,
        },
        client: ClientOptions {
            deadline_micros: 2_000_000,
            silence_micros: 600_000,
            burst_permille: 0,
            stay: false,
            stranger_permille: 0,
            session_permille: 0,
            wander_permille: 0,
            settle_permille: 0,
            join_permille: 0,
        },
        core: CoreOptions { defect: cast.defect, state_bytes_max, awkward },
        is_scripted: true,
        worst_case_lag: None,
        version: cast.version.map(quorate_protocol::ProtocolVersion),
    }
}
