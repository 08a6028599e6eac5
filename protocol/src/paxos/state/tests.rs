//! Paxos state: what each operation makes of a state.

use quorate_ring::{NodeId, RingEpoch};

use super::*;
use crate::ids::{BootId, ClientId, KeyEpoch};
use crate::version::context::{Context, DOT_MAX};
use crate::version::siblings::Version;

fn author(counter: u64) -> Authorship {
    let ballot = Ballot { epoch: RingEpoch(1), counter, node: NodeId(1), boot: BootId(1) };
    Authorship { ballot, hlc: Hlc::at_ms(counter), op: None }
}

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn applied(state: &PaxosState, change: &Change, counter: u64) -> PaxosState {
    let (next, effect) = state.apply(change, author(counter), &Pager::none());
    assert!(matches!(effect, Effect::Applied(_)), "{effect:?}");
    next
}

fn eventual(n: u64, value: &'static str) -> Siblings {
    let dot = Dot { actor: Actor::Node { node: NodeId(2), epoch: KeyEpoch(1) }, n };
    let version = Version { body: Body::Value(bytes(value)), hlc: Hlc(1), op: None, is_blind: false };
    Siblings::delta(Context::empty(), dot, version)
}

fn shown(state: &PaxosState) -> Vec<&'static [u8]> {
    state.values().map(|value| &*value.to_vec().leak()).collect()
}

/// A million zeros before a number were once returned, and remembered for every client that had asked.
#[test]
fn what_a_function_returns_is_short_however_long_its_value_is() {
    let long = Bytes::from(format!("{}5", "0".repeat(10_000)));
    let state = applied(&PaxosState::default(), &Change::Write(Body::Value(long)), 1);
    for function in [Function::SetIfGreater(1), Function::Increment(1)] {
        let (_, effect) = state.apply(&Change::Modify(function), author(2), &Pager::none());
        assert_eq!(effect, Effect::Inapplicable(Inapplicable::NotANumber));
    }
    let (_, appended) = state.apply(&Change::Modify(Function::Append(bytes("1"))), author(2), &Pager::none());
    assert_eq!(appended, Effect::Applied(Some(bytes("10002"))));
}

#[test]
fn a_function_keeps_the_media_type_and_a_put_replaces_it() {
    let typed = |text, at_ms| Body::until(bytes(text), at_ms).typed("text/plain".to_owned().try_into().ok());
    let body = |state: &PaxosState| state.siblings.visible()[0].1.body.clone();
    let mut state = applied(&PaxosState::default(), &Change::Write(typed("1", None)), 1);
    for function in [Function::Expire(Some(9)), Function::Increment(1), Function::Append(bytes("0"))] {
        state = applied(&state, &Change::Modify(function), 2);
    }
    assert_eq!(body(&state), typed("20", Some(9)));
    assert_eq!(body(&applied(&state, &Change::Write(Body::Value(bytes("a"))), 3)).media_type(), None);
}

/// Every number as long as numbers get on the wire.
#[test]
fn no_state_takes_more_bytes_than_it_says() {
    let ballot =
        Ballot { epoch: RingEpoch(u64::MAX), counter: u64::MAX, node: NodeId(u64::MAX), boot: BootId(u32::MAX) };
    let op = |client| OpId { client: ClientId(client), lane: u16::MAX, seq: u64::MAX, issued_ms: u64::MAX };
    let author = Authorship { ballot, hlc: Hlc(u64::MAX), op: Some(op(u128::MAX)) };
    let mut state = PaxosState { inc: ballot, seq: DOT_MAX - 1, ..PaxosState::default() };
    let is_true = |state: &PaxosState| {
        let encoded = postcard::to_vec(state).expect("encodes").len();
        assert!(encoded <= state.bytes(), "{encoded} bytes, said to be {}", state.bytes());
        assert!(state.bytes() < 2 * encoded + 200, "{encoded} bytes, said to be {}", state.bytes());
    };
    is_true(&state);
    state = state.apply(&Change::Write(Body::Value(Bytes::from(vec![7; 300]))), author, &Pager::none()).0;
    is_true(&state);
    for n in 0..20 {
        let dot = |n| Dot { actor: Actor::Node { node: NodeId(u64::MAX - n), epoch: KeyEpoch(u64::MAX) }, n: DOT_MAX };
        let version = Version {
            body: Body::Value(Bytes::from(vec![7; 200])),
            hlc: Hlc(u64::MAX),
            op: author.op,
            is_blind: false,
        };
        state.siblings.merge(&Siblings::delta(Context::empty().with(dot(100 + n)), dot(n), version));
        let recorded = Recorded::Applied { token: state.token(), result: Some(Bytes::from(vec![7; 20])) };
        state = state
            .record(&op(u128::MAX - u128::from(n)), recorded, Authorship { hlc: Hlc::at_ms(u64::MAX >> 20), ..author })
            .expect("room");
        is_true(&state);
    }
}

fn expiring(value: &'static str, at_ms: u64) -> Change {
    Change::Write(Body::Expiring { value: bytes(value), at_ms })
}

#[test]
fn what_has_expired_leaves_the_state_before_the_next_operation() {
    let options = Options::default();
    let put = applied(&PaxosState::default(), &expiring("a", 5), 1);
    assert!(
        matches!(put.expire(4, author(4).ballot, options, &Pager::none()), Cow::Borrowed(_)),
        "it has a millisecond left"
    );
    let expired = put.expire(5, author(5).ballot, options, &Pager::none()).into_owned();
    assert!(shown(&expired).is_empty() && expired.token() > put.token());
    assert!(expired.siblings.context().includes(put.siblings.context()));
    let both = put.siblings.clone().merged(&expired.siblings);
    assert!(both.visible().is_empty(), "whoever has the value still loses it");
    let again = applied(&expired, &Change::Cas { expect: Expect::Absent, body: Body::Value(bytes("b")) }, 6);
    assert_eq!(shown(&again), [b"b"]);
}

/// A client that has lost a lock may go on as if it held it.
#[test]
fn only_greater_fencing_tokens_change_a_key_until_somebody_deletes_it_without_one() {
    let fence = |counter| Token { inc: author(counter).ballot, seq: 1 };
    let fenced = |counter, change| Change::Fenced { fence: fence(counter), change: Box::new(change) };
    let put = |value| Change::Write(Body::Value(bytes(value)));
    let second = applied(&applied(&PaxosState::default(), &put("a"), 1), &fenced(7, put("b")), 2);
    assert_eq!((shown(&second), second.fence), (vec![&b"b"[..]], Some(fence(7))));
    let lost = Effect::Inapplicable(Inapplicable::LockLost);
    assert_eq!(second.apply(&fenced(6, put("late")), author(3), &Pager::none()), (second.clone(), lost.clone()));
    let again = applied(&second, &fenced(7, put("c")), 3);
    let failed = Change::Cas { expect: Expect::Absent, body: Body::Value(bytes("d")) };
    assert_eq!(again.apply(&fenced(8, failed), author(4), &Pager::none()), (again.clone(), Effect::CasFailed));

    let deleted = applied(&again, &fenced(7, Change::Write(Body::Tombstone)), 4);
    assert_eq!(applied(&deleted, &Change::End { before_ms: u64::MAX }, 5), deleted, "it is still to be remembered");
    assert_eq!(deleted.apply(&fenced(6, put("late")), author(5), &Pager::none()).1, lost);
    let forgotten = applied(&deleted, &Change::Write(Body::Tombstone), 5);
    assert_eq!(shown(&applied(&forgotten, &fenced(6, put("another lock")), 6)), [b"another lock"]);
}

#[test]
fn functions_keep_the_time_at_which_a_value_expires_but_for_the_one_that_changes_it() {
    let expires = |state: &PaxosState| state.siblings.expires_ms();
    let modify = |state: &PaxosState, function, counter| applied(state, &Change::Modify(function), counter);
    let counter = modify(&applied(&PaxosState::default(), &expiring("1", 50), 1), Function::Increment(1), 2);
    assert_eq!((shown(&counter), expires(&counter)), (vec![&b"2"[..]], Some(50)));
    let later = modify(&counter, Function::Expire(Some(90)), 3);
    assert_eq!((shown(&later), expires(&later)), (vec![&b"2"[..]], Some(90)));
    let stays = modify(&later, Function::Expire(None), 4);
    assert_eq!((shown(&stays), expires(&stays)), (vec![&b"2"[..]], None));
    assert_eq!(modify(&stays, Function::Expire(None), 5), stays, "nothing to change");
    let said =
        |state: &PaxosState| state.apply(&Change::Modify(Function::Expire(Some(9))), author(6), &Pager::none()).1;
    assert_eq!(said(&stays), Effect::Applied(Some(bytes("1"))));
    assert_eq!(said(&PaxosState::default()), Effect::Applied(None), "there is no value");
}

#[test]
fn the_first_change_begins_an_incarnation_and_tokens_grow_through_a_delete() {
    let first = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 3);
    assert_eq!(first.token(), Token { inc: author(3).ballot, seq: 1 });
    let deleted = applied(&first, &Change::Write(Body::Tombstone), 4);
    let again = applied(&deleted, &Change::Cas { expect: Expect::Absent, body: Body::Value(bytes("b")) }, 5);
    assert!(first.token() < deleted.token() && deleted.token() < again.token());
    assert_eq!((shown(&deleted), shown(&again)), (vec![], vec![&b"b"[..]]));
}

#[test]
fn compare_and_set_by_token_by_value_and_by_absence() {
    let state = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
    let cas = |expect| state.apply(&Change::Cas { expect, body: Body::Value(bytes("b")) }, author(2), &Pager::none()).1;
    assert_eq!(cas(Expect::Token(state.token())), Effect::Applied(None));
    assert_eq!(cas(Expect::Token(Token::default())), Effect::CasFailed);
    assert_eq!(cas(Expect::Value(bytes("a"))), Effect::Applied(None));
    assert_eq!(cas(Expect::Value(bytes("x"))), Effect::CasFailed);
    assert_eq!(cas(Expect::Absent), Effect::CasFailed);
}

/// Found by a model: a register went on after its end, because two replicas did not tell a proposer of it. One had
/// answered before it learnt the end, the other after it had removed its record. That replica then took no value of
/// the key any more.
#[test]
fn a_chain_is_over_for_whoever_has_seen_its_end() {
    let end = Change::End { before_ms: 1 };
    let deleted = applied(
        &applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1),
        &Change::Write(Body::Tombstone),
        2,
    );
    let ended = applied(&deleted, &end, 3);
    let anew = applied(&ended, &Change::Write(Body::Value(bytes("b"))), 4);
    assert!(!deleted.is_over(&deleted.siblings));
    assert!(deleted.is_over(&ended.siblings) && deleted.is_over(&anew.siblings));
    assert!(!ended.is_over(&ended.siblings) && !anew.is_over(&ended.siblings) && !anew.is_over(&anew.siblings));
    assert_eq!((applied(&ended, &end, 5), applied(&PaxosState::default(), &end, 5)), (ended, PaxosState::default()));
}

/// After a disaster recovery a replica showed later versions than it had accepted, and dropped the next write.
#[test]
fn a_write_after_a_recovery_does_not_reuse_the_dot_of_a_lost_state() {
    let put = |value| Change::Write(Body::Value(bytes(value)));
    let stale = applied(&PaxosState::default(), &put("old"), 1);
    let mut view = (2..6).fold(stale.clone(), |it, counter| applied(&it, &put("lost"), counter)).siblings;
    let absorbed = stale.absorb(&view, Ballot { epoch: RingEpoch(9_000), ..author(6).ballot });
    view.merge(&applied(&absorbed, &put("new"), 6).siblings);
    assert_eq!(shown(&PaxosState { siblings: view, ..stale }), [b"new"]);
}

/// An eventual write beside a register version makes siblings; the old token fails, the new one resolves them.
#[test]
fn absorbed_versions_change_the_token_and_are_replaced_by_what_comes_after() {
    let first = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
    assert!(first.lacks(&eventual(1, "e")));
    let both = first.absorb(&eventual(1, "e"), author(2).ballot);
    assert_eq!(shown(&both).len(), 2);
    assert!(!both.lacks(&eventual(1, "e")) && !both.meets(&Expect::Token(first.token()), &Pager::none()));
    assert!(!both.meets(&Expect::Value(bytes("a")), &Pager::none()), "not the only one");
    let resolved =
        applied(&both, &Change::Cas { expect: Expect::Token(both.token()), body: Body::Value(bytes("m")) }, 3);
    assert_eq!(shown(&resolved), vec![&b"m"[..]]);
    assert_eq!(
        resolved.absorb(&eventual(1, "e"), author(4).ballot),
        resolved,
        "a version that was replaced does not come back"
    );
}

/// A put below the linearizable level that its client sends again stands under two dots until a write replaces it.
/// Reads showed one value; a compare-and-set that expected it got a conflict, and an increment failed on siblings.
#[test]
fn a_value_that_a_retried_put_left_under_two_dots_is_one_value() {
    let op = OpId { client: ClientId(1), lane: 0, seq: 1, issued_ms: 1 };
    let sent_through = |node| {
        let dot = Dot { actor: Actor::Node { node: NodeId(node), epoch: KeyEpoch(1) }, n: 1 };
        Siblings::delta(
            Context::empty(),
            dot,
            Version { body: Body::Value(bytes("7")), hlc: Hlc(node), op: Some(op), is_blind: false },
        )
    };
    let state =
        PaxosState::default().absorb(&sent_through(1), author(1).ballot).absorb(&sent_through(2), author(1).ballot);
    assert_eq!((state.siblings.live_count(), shown(&state)), (2, vec![&b"7"[..]]));
    let cas = Change::Cas { expect: Expect::Value(bytes("7")), body: Body::Value(bytes("8")) };
    for change in [cas, Change::Modify(Function::Increment(1))] {
        let next = applied(&state, &change, 2);
        assert_eq!((next.siblings.live_count(), shown(&next)), (1, vec![&b"8"[..]]));
    }
}

/// However often eventual versions come in between, a context has one entry for the register.
#[test]
fn the_dots_of_a_chain_are_contiguous() {
    let first = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
    let both = first.absorb(&eventual(1, "e"), author(2).ballot);
    let last = applied(&both, &Change::Write(Body::Value(bytes("b"))), 3);
    assert_eq!((last.seq, last.siblings.context().len()), (3, 2), "{}", last.siblings.context());
}

#[test]
fn a_tombstone_that_replaces_nothing_changes_the_version_only_of_a_key_without_a_value() {
    let dot = Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n: 1 };
    let version = Version { body: Body::Tombstone, hlc: Hlc(1), op: None, is_blind: false };
    let deleting = |seen: &Context| Siblings::delta(seen.clone(), dot, version.clone());
    let keeps_version = |state: &PaxosState, seen: &Context| {
        let next = state.absorb(&deleting(seen), author(3).ballot);
        assert!(!next.lacks(&deleting(seen)));
        next.token() == state.token()
    };
    let written = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
    assert!(keeps_version(&written, &Context::empty()));
    assert!(!keeps_version(&written, written.siblings.context()));
    assert!(!keeps_version(&applied(&written, &Change::Write(Body::Tombstone), 2), &Context::empty()));
}

#[test]
fn absorbing_nothing_new_changes_nothing() {
    let state = applied(&PaxosState::default(), &Change::Write(Body::Value(bytes("a"))), 1);
    assert_eq!(state.absorb(&Siblings::empty(), author(2).ballot), state);
    assert_eq!(state.apply(&Change::Identity, author(2), &Pager::none()).0, state);
}

#[test]
fn functions_compute_or_say_why_not() {
    let modify = |state: &PaxosState, function| state.apply(&Change::Modify(function), author(9), &Pager::none());
    let (one, effect) = modify(&PaxosState::default(), Function::Increment(1));
    assert_eq!((shown(&one), effect), (vec![&b"1"[..]], Effect::Applied(Some(bytes("1")))));
    assert_eq!(shown(&modify(&one, Function::Increment(-3)).0), vec![&b"-2"[..]]);
    assert_eq!(modify(&one, Function::Increment(i64::MAX)).1, Effect::Inapplicable(Inapplicable::NotANumber));
    assert_eq!(shown(&modify(&one, Function::Append(bytes("x"))).0), vec![&b"1x"[..]]);
    assert_eq!(shown(&modify(&one, Function::SetIfGreater(5)).0), vec![&b"5"[..]]);
    assert_eq!(modify(&one, Function::SetIfGreater(1)), (one.clone(), Effect::Applied(Some(bytes("1")))));
    let both = one.absorb(&eventual(1, "e"), author(2).ballot);
    assert_eq!(modify(&both, Function::Increment(1)), (both.clone(), Effect::Inapplicable(Inapplicable::Siblings)));
}
