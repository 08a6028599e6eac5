//! Why a retried eventual write can bring a deleted value back, under any rule of merging that keeps records bounded.
//!
//! Each of [`WRITES`] writes is first sent to n1. One of them, the *stranded* one, is stored there before n1 is cut off
//! from n3. Any subset of them is retried at n3, because its clients got no answer, and each retried value is read
//! and deleted. When n1 returns, the stranded value must be gone if it was retried. Otherwise it was acknowledged, no
//! delete has seen it, and it must stay. That holds at `one`, and at `quorum` once n2 has lost its disk.
//!
//! n1 cannot know the subset, and n3 cannot know which write is stranded. All runs are tried, on a replica's own code.

use std::collections::BTreeMap;

use quorate_protocol::notes::Notes;
use quorate_protocol::pages::Pager;
use quorate_protocol::replica::{Mint, Seen, mint};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Body, ClientId, Context, KeyEpoch, KeyRecord, OpId, Options};
use quorate_ring::NodeId;

const WRITES: u8 = 8;

/// The two sides just before n1 returns.
struct Run {
    n1: KeyRecord,
    n3: KeyRecord,
    /// The writes that n3 has seen retried and deleted, oldest first.
    retried: Vec<u8>,
    must_be_gone: bool,
}

/// Returns the context that covers the write.
fn write(record: &mut KeyRecord, node: u64, client: u8, seen: Seen, body: Body) -> Context {
    let op = Some(OpId { client: ClientId(client.into()), lane: OpId::EVENTUAL, seq: 1, issued_ms: 1 });
    let write = Mint {
        seen,
        body,
        op,
        hlc: Hlc::at_ms(node),
        siblings_max: 2,
        may_count: false,
        edit: None,
        basis: Box::default(),
    };
    let fresh = record.own.is_none().then_some(KeyEpoch(1));
    mint(record, NodeId(node), fresh, &write, Options::default(), &mut Notes::default(), &Pager::none())
        .expect("it has room");
    record.eventual.context().clone()
}

fn run(stranded: u8, subset: u32) -> Run {
    let value = |client| Body::Value(vec![client].into());
    let (mut n1, mut n3) = (KeyRecord::default(), KeyRecord::default());
    write(&mut n1, 1, stranded, Seen::Blind, value(stranded));
    let retried: Vec<u8> = (0..WRITES).filter(|client| subset & (1 << client) != 0).collect();
    for (deleter, client) in (WRITES..).zip(&retried) {
        let read = write(&mut n3, 3, *client, Seen::Nothing, value(*client));
        write(&mut n3, 3, deleter, Seen::Context(read), Body::Tombstone);
    }
    Run { n1, n3, must_be_gone: retried.contains(&stranded), retried }
}

fn runs() -> impl Iterator<Item = Run> {
    (0..WRITES).flat_map(|stranded| (0..1 << WRITES).map(move |subset| run(stranded, subset)))
}

/// Whether any function of the two records and of what n3 `remembers` beside them is right in all runs.
fn has_a_rule(remembers: impl Fn(&[u8]) -> Vec<u8>) -> bool {
    let mut verdicts = BTreeMap::new();
    runs().all(|Run { n1, n3, retried, must_be_gone }| {
        let records = postcard::to_vec(&(n1, n3)).expect("records can be written");
        *verdicts.entry((records, remembers(&retried))).or_insert(must_be_gone) == must_be_gone
    })
}

#[test]
fn merging_keeps_the_stranded_value_and_so_loses_no_acknowledged_write() {
    assert!(runs().all(|run| run.n3.eventual.merged(&run.n1.eventual).has_value()));
}

#[test]
fn no_rule_on_dots_clocks_and_the_ids_of_live_versions_is_right() {
    assert!(!has_a_rule(|_| Vec::new()));
}

#[test]
fn remembering_the_latest_retries_is_not_enough_and_remembering_all_is() {
    // Among a fixed number of writes, the count of dots gives the last forgotten one away.
    for latest in 0..usize::from(WRITES) - 1 {
        assert!(!has_a_rule(|retried| retried.iter().rev().take(latest).copied().collect()), "{latest}");
    }
    assert!(has_a_rule(<[u8]>::to_vec));
}
