//! Record encoding: the bytes of a key's record on disk.
//!
//! ```text
//! | 1 | own dots, eventual view                                    |   a key without Paxos state
//! | 3 | own dots, Paxos state, eventual view or that it is missing |   any other
//! | 4 | ...                                                        |   format 3 without its large values
//! ```
//!
//! The fields are in postcard. Format 3 leaves the eventual view out when it is what the accepted state holds: of a key
//! that is at rest every value is stored once. [`super::values`] makes and reads format 4.
//!
//! **Promise.** The same record always gives the same bytes, so two records are equal exactly if their bytes are. Bytes
//! that were written once can be read for ever: a new layout gets a new format number beside the old one.

use std::convert::Infallible;

use postcard::ser_flavors::Flavor;
use quorate_protocol::paxos::PaxosRecord;
use quorate_protocol::replica::record::OwnDots;
use quorate_protocol::{KeyRecord, Siblings};
use quorate_rpc::codec;
use serde::{Deserialize, Serialize};

/// The format of records without Paxos state.
const EVENTUAL: u8 = 1;

/// The format of records with Paxos state.
const PAXOS: u8 = 3;

/// The format of records whose large values lie in rows of their own. Since data format 16.
pub(super) const WITH_ROWS: u8 = 4;

/// The buffer capacity for a small value with its version, so that encoding such a record allocates once.
const TYPICAL_BYTES: usize = 320;

/// Stored bytes that are no record. Nothing was changed by finding out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// There are no bytes at all.
    #[error("the record is empty")]
    Empty,
    /// A later version of the software wrote the record, or its first byte is damaged.
    #[error("the record has format {found}, this version reads formats {EVENTUAL}, {PAXOS} and {WITH_ROWS}")]
    UnknownFormat {
        /// The first byte.
        found: u8,
    },
    /// The body does not decode.
    #[error("the record does not decode")]
    Malformed {
        /// The decoder's error.
        #[source]
        source: quorate_protocol::encoding::DecodeError,
    },
    /// The record names a value that is not stored.
    #[error("a large value of the record is missing")]
    MissingValue,
    /// The body decodes and bytes are left.
    #[error("the record has {count} bytes too many")]
    Trailing {
        /// The number of trailing bytes.
        count: usize,
    },
}

/// The contents of a record in format 1.
#[derive(Serialize)]
struct Eventual<'a> {
    own: &'a Option<OwnDots>,
    eventual: &'a Siblings,
}

#[derive(Deserialize)]
struct StoredEventual {
    own: Option<OwnDots>,
    eventual: Siblings,
}

/// The contents of a record in format 3. The eventual view is omitted exactly if it equals the versions of the accepted
/// state.
#[derive(Serialize)]
struct WithPaxos<'a> {
    own: &'a Option<OwnDots>,
    paxos: &'a PaxosRecord,
    eventual: Option<&'a Siblings>,
}

impl<'a> WithPaxos<'a> {
    fn of(KeyRecord { own, eventual, paxos }: &'a KeyRecord) -> Self {
        let is_same = paxos.accepted.as_ref().is_some_and(|accepted| accepted.state.siblings == *eventual);
        Self { own, paxos, eventual: (!is_same).then_some(eventual) }
    }
}

#[derive(Deserialize)]
struct StoredWithPaxos {
    own: Option<OwnDots>,
    paxos: PaxosRecord,
    eventual: Option<Siblings>,
}

/// The record's bytes.
pub(crate) fn encode(record: &KeyRecord) -> Vec<u8> {
    let KeyRecord { own, eventual, paxos } = record;
    let state_bytes = paxos.accepted.as_ref().map_or(0, |it| it.state.bytes());
    let entry_bytes = if eventual.is_plain() || eventual.is_paged() { 0 } else { eventual.collection_bytes() * 5 / 4 };
    let mut bytes = Vec::with_capacity(TYPICAL_BYTES + state_bytes.max(entry_bytes));
    let encoded = if *paxos == PaxosRecord::default() {
        bytes.push(EVENTUAL);
        codec::encode(&Eventual { own, eventual }, bytes)
    } else {
        bytes.push(PAXOS);
        codec::encode(&WithPaxos::of(record), bytes)
    };
    encoded.expect("a record holds no sequence of unknown length")
}

/// Gives the bytes of a record with Paxos state to `output`.
pub(super) fn encode_with_paxos<F>(record: &KeyRecord, output: F) -> F::Output
where
    F: Flavor<PushError = Infallible, FinalizeError = Infallible>,
{
    postcard::serialize_with_flavor(&(PAXOS, WithPaxos::of(record)), output)
        .expect("a record holds no sequence of unknown length")
}

/// The record that [`encode`] made `bytes` from.
pub(crate) fn decode(bytes: &[u8]) -> Result<KeyRecord, RecordError> {
    let (format, body) = bytes.split_first().ok_or(RecordError::Empty)?;
    match *format {
        EVENTUAL => {
            let StoredEventual { own, eventual } = whole(body)?;
            Ok(KeyRecord { own, eventual, paxos: PaxosRecord::default() })
        }
        PAXOS => {
            let StoredWithPaxos { own, paxos, eventual } = whole(body)?;
            let accepted = || paxos.accepted.as_ref().map(|accepted| accepted.state.siblings.clone());
            let missing = RecordError::Malformed { source: serde::de::Error::missing_field("eventual") };
            let eventual = eventual.or_else(accepted).ok_or(missing)?;
            Ok(KeyRecord { own, eventual, paxos })
        }
        found => Err(RecordError::UnknownFormat { found }),
    }
}

/// Decodes arbitrary bytes as a record, and processes the record as a node does at its start. The fuzz target calls
/// this function.
///
/// # Panics
/// On a bug: a decoded record changes when it is encoded and decoded again.
#[doc(hidden)]
pub fn read_any_record(bytes: &[u8]) {
    let Ok(record) = decode(bytes) else { return };
    assert_eq!(decode(&encode(&record)).ok().as_ref(), Some(&record));
    let options = quorate_protocol::Options::default();
    let difference = quorate_anti_entropy::merkle::Difference::between(b"key", &KeyRecord::default(), &record, options);
    std::hint::black_box((difference, record.deleted(0, options)));
}

fn whole<'b, T: Deserialize<'b>>(body: &'b [u8]) -> Result<T, RecordError> {
    let (fields, rest) = postcard::take_from_bytes(body).map_err(|source| RecordError::Malformed { source })?;
    match rest.len() {
        0 => Ok(fields),
        count => Err(RecordError::Trailing { count }),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use quorate_protocol::pages::Pager;
    use quorate_protocol::paxos::state::Authorship;
    use quorate_protocol::paxos::{Accepted, Ballot, Change, Expect, PaxosState};
    use quorate_protocol::version::hlc::Hlc;
    use quorate_protocol::{Actor, Body, BootId, ClientId, Context, Dot, KeyEpoch, OpId, Options, Version};
    use quorate_ring::{NodeId, RingEpoch};

    use super::*;

    fn sample() -> KeyRecord {
        let dot = |node, n| Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(300) }, n };
        let op = OpId { client: ClientId(0x0102_0304), lane: 2, seq: 9, issued_ms: 1_700_000_000_000 };
        let value = Version {
            body: Body::Value(Bytes::from_static(b"kingfisher")),
            hlc: Hlc(77),
            op: Some(op),
            is_blind: false,
        };
        let tombstone = Version { body: Body::Tombstone, hlc: Hlc(78), op: None, is_blind: false };
        let mut eventual = Siblings::delta(Context::empty().with(dot(1, 1)), dot(1, 2), value);
        eventual.merge(&Siblings::delta(Context::empty(), dot(2, 5), tombstone));
        KeyRecord { own: Some(OwnDots { epoch: KeyEpoch(300), n: 2 }), eventual, paxos: PaxosRecord::default() }
    }

    /// Existing disks hold these bytes. A change needs a new format, and this format must stay readable.
    #[test]
    fn the_bytes_of_format_1_are_frozen() {
        let hex: String = encode(&sample()).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN);
        assert_eq!(decode(&encode(&sample())), Ok(sample()));
    }

    /// Format; own dots; context: vector, cloud; CRDT fields ahead; live: the value with its operation, the tombstone;
    /// CRDT fields.
    const GOLDEN: &str = concat!(
        "01",
        "01ac0202",
        "010001ac0202",
        "010002ac0205",
        "00",
        "02",
        "0001ac0202000a6b696e676669736865724d0184868808020980d095ffbc31",
        "0002ac0205014e00",
        "00"
    );

    fn ballot(counter: u64) -> Ballot {
        Ballot { epoch: RingEpoch(1), counter, node: NodeId(2), boot: BootId(3) }
    }

    /// Changes a state as a proposer would, at ballot `counter`.
    fn changed(state: &PaxosState, counter: u64, change: &Change) -> Accepted {
        let op = OpId { client: ClientId(0x0102), lane: 1, seq: counter, issued_ms: 1_000 + counter };
        let author = Authorship { ballot: ballot(counter), hlc: Hlc::at_ms(counter), op: Some(op) };
        let (next, _) = state.begun(author.ballot).apply(change, author, &Pager::none());
        let recorded = quorate_protocol::paxos::dedup::Recorded::Applied {
            token: next.token(),
            result: Some(Bytes::from_static(b"7")),
        };
        Accepted { ballot: author.ballot, state: next.record(&op, recorded, author).expect("room for one lane") }
    }

    fn put(value: &'static [u8]) -> Change {
        Change::Write(Body::Value(Bytes::from_static(value)))
    }

    /// Returns a record whose promised ballot is above its accepted ballot, and whose accepted state is chosen. The
    /// value is stored once.
    fn at_rest() -> KeyRecord {
        let mut record = KeyRecord { own: Some(OwnDots { epoch: KeyEpoch(300), n: 2 }), ..KeyRecord::default() };
        let proposal = changed(&PaxosState::default(), 5, &put(b"kingfisher"));
        record.paxos.learn(&proposal, &mut record.eventual).expect("one state");
        record.paxos.prepare(ballot(8), Ballot::ZERO).expect("higher");
        record
    }

    /// Existing disks hold these bytes, as they hold those of format 1.
    #[test]
    fn the_bytes_of_format_3_are_frozen() {
        let hex: String = encode(&at_rest()).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN_PAXOS);
        assert_eq!(decode(&encode(&at_rest())), Ok(at_rest()));
    }

    /// Format; own dots; promised; accepted: ballot, state (incarnation, sequence number, siblings, deduplication
    /// table, fencing token, votes); decided; the eventual view is what was accepted.
    const GOLDEN_PAXOS: &str = concat!(
        "03",
        "01ac0202",
        "01080203",
        "0101050203",
        "0105020301",
        "010101050203010000",
        "01010105020301000a6b696e676669736865728080140182020105ed0700",
        "0182020105ed070001050203010101370500",
        "00",
        "00",
        "01050203",
        "00"
    );

    #[test]
    fn a_chained_value_at_rest_is_stored_once() {
        let bytes = encode(&at_rest());
        let count = bytes.windows(10).filter(|window| *window == b"kingfisher").count();
        assert_eq!(count, 1);
        let mut undecided = at_rest();
        let state = undecided.paxos.accepted.as_ref().expect("accepted").state.clone();
        let proposal = changed(&state, 9, &put(b"heron"));
        undecided
            .paxos
            .accept(&proposal.clone().into(), None, Ballot::ZERO, Options::default())
            .expect("one state")
            .expect("high enough");
        assert_eq!(decode(&encode(&undecided)), Ok(undecided), "two states then, both kept");
    }

    #[test]
    fn an_eventual_view_that_is_missing_without_an_accepted_state_is_damage() {
        let mut record = KeyRecord::default();
        record.paxos.prepare(ballot(8), Ballot::ZERO).expect("higher");
        let mut bytes = encode(&record);
        assert_eq!(decode(&bytes), Ok(record));
        // An empty view is a marker, no dots, no exceptions and no versions.
        bytes.truncate(bytes.len() - 4);
        bytes.push(0);
        assert!(matches!(decode(&bytes), Err(RecordError::Malformed { .. })));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Prepare,
        Accept(u8),
        Learn,
        Eventual(u8),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            Just(Step::Prepare),
            any::<u8>().prop_map(Step::Accept),
            Just(Step::Learn),
            any::<u8>().prop_map(Step::Eventual),
        ];
        proptest::collection::vec(step, 0..12)
    }

    fn walk(steps: &[Step]) -> Vec<KeyRecord> {
        let mut record = KeyRecord::default();
        let mut records = vec![record.clone()];
        for (counter, step) in (1..).zip(steps) {
            let state = record.paxos.accepted.as_ref().map(|accepted| accepted.state.clone()).unwrap_or_default();
            match step {
                Step::Prepare => record.paxos.prepare(ballot(counter), Ballot::ZERO).expect("higher"),
                Step::Accept(byte) => {
                    let body = if byte % 4 == 0 { Body::Tombstone } else { Body::Value(Bytes::from(vec![*byte; 3])) };
                    let change = Change::Cas { expect: Expect::Token(state.token()), body };
                    let proposal = changed(&state.absorb(&record.eventual, ballot(counter)), counter, &change);
                    record
                        .paxos
                        .accept(&proposal.clone().into(), None, Ballot::ZERO, Options::default())
                        .expect("one state")
                        .expect("high enough");
                }
                Step::Learn => {
                    if let Some(accepted) = record.paxos.accepted.clone() {
                        record.paxos.learn(&accepted, &mut record.eventual).expect("one state");
                    }
                }
                Step::Eventual(byte) => {
                    let dot = Dot {
                        actor: Actor::Node { node: NodeId(u64::from(byte % 3)), epoch: KeyEpoch(1) },
                        n: counter,
                    };
                    let version = Version {
                        body: Body::Value(Bytes::from(vec![*byte])),
                        hlc: Hlc(counter),
                        op: None,
                        is_blind: false,
                    };
                    record.eventual.merge(&Siblings::delta(Context::empty(), dot, version));
                }
            }
            records.push(record.clone());
        }
        records
    }

    proptest! {
        /// The property holds for any history of a key's Paxos register.
        #[test]
        fn every_record_is_read_back_as_it_was_and_its_bytes_name_it(steps in steps()) {
            let records = walk(&steps);
            for record in &records {
                prop_assert_eq!(decode(&encode(record)), Ok(record.clone()));
                for other in &records {
                    prop_assert_eq!(encode(record) == encode(other), record == other);
                }
            }
        }
    }

    #[test]
    fn whatever_is_cut_off_or_added_is_a_typed_error() {
        let bytes = encode(&sample());
        for end in 0..bytes.len() {
            assert!(decode(&bytes[..end]).is_err(), "the first {end} bytes are no record");
        }
        assert_eq!(decode(&[]), Err(RecordError::Empty));
        assert_eq!(decode(&[9, 0]), Err(RecordError::UnknownFormat { found: 9 }));
        let longer = [bytes.as_slice(), &[0, 0]].concat();
        assert_eq!(decode(&longer), Err(RecordError::Trailing { count: 2 }));
    }
}
