//! Boots, key epochs and peers across clean and unclean stops.

use std::collections::BTreeSet;
use std::thread;

use quorate_protocol::BootId;
use quorate_protocol::membership::handshake::Unwelcome;

use super::*;

fn epoch(store: &Store) -> KeyEpoch {
    store.next_key_epoch().expect("epochs are reserved ahead")
}

#[test]
fn after_a_clean_stop_everything_goes_on_where_it_was() {
    let place = TestStore::new();
    let (store, first) = place.open(Init::Fresh).expect("an empty directory becomes a node");
    assert_eq!((first.boot, first.clean, first.epoch_floor), (BootId(1), true, KeyEpoch(1)));
    assert_eq!([epoch(&store), epoch(&store)], [KeyEpoch(1), KeyEpoch(2)]);
    store.close().expect("the disk has space");
    drop(store);
    let (store, second) = place.reopen();
    assert_eq!((second.boot, second.clean, second.epoch_floor), (BootId(2), true, KeyEpoch(1)));
    assert_eq!(second.nonce, first.nonce);
    assert_eq!(epoch(&store), KeyEpoch(3));
}

#[test]
fn after_a_kill_the_boot_is_higher_and_the_floor_above_every_epoch_given_out() {
    let place = TestStore::new();
    let store = place.init();
    let given = [epoch(&store), epoch(&store)];
    let killed = place.as_killed();
    let (store, opened) = killed.reopen();
    assert_eq!((opened.boot, opened.clean), (BootId(2), false));
    assert!(given.iter().all(|given| *given < opened.epoch_floor));
    assert!(epoch(&store) >= opened.epoch_floor);
    store.close().expect("the disk has space");
    drop(store);
    assert_eq!(killed.reopen().1.epoch_floor, opened.epoch_floor, "a clean stop does not lower it");
}

/// A dropped store has written what was queued, but nobody vouches for a clean stop.
#[test]
fn a_store_dropped_without_closing_did_not_stop_cleanly() {
    let place = TestStore::new();
    let store = place.init();
    let (_, commit) = queue_bump(&store, "a").expect("the store takes writes");
    drop(store);
    commit.wait().expect("what was queued was written");
    let (store, opened) = place.reopen();
    assert!(!opened.clean);
    assert_eq!(durable_count(&store, "a"), 1);
}

#[test]
fn epochs_are_unique_across_threads_blocks_and_a_kill() {
    let place = TestStore::new();
    let store = place.init();
    let draw = || -> Vec<KeyEpoch> {
        let mut drawn = Vec::new();
        // More than one block; a refused draw waits for the reservation by committing something.
        while drawn.len() < 40_000 {
            match store.next_key_epoch() {
                Ok(epoch) => drawn.push(epoch),
                Err(StoreError::Refused(quorate_protocol::replica::Refusal::Overloaded)) => drop(bump(&store, "a")),
                Err(error) => panic!("{error}"),
            }
        }
        drawn
    };
    let drawn: Vec<KeyEpoch> = thread::scope(|scope| {
        let threads = [scope.spawn(draw), scope.spawn(draw), scope.spawn(draw)];
        threads.into_iter().flat_map(|thread| thread.join().expect("no thread panics")).collect()
    });
    let distinct: BTreeSet<KeyEpoch> = drawn.iter().copied().collect();
    assert_eq!(distinct.len(), 120_000);
    let killed = place.as_killed();
    let (_store, opened) = killed.reopen();
    assert!(distinct.last().expect("many were drawn") < &opened.epoch_floor);
}

#[test]
fn epochs_run_out_rather_than_outrun_their_reservation() {
    let place = TestStore::new();
    let store = stalled(&place, &small());
    let drawn = std::iter::from_fn(|| store.next_key_epoch().ok()).take(1_000_000).count();
    assert_eq!(drawn, 65_536);
    store.begin().expect("a thread can be started");
    bump(&store, "behind the reservation");
    assert_eq!(epoch(&store), KeyEpoch(65_537));
}

#[test]
fn a_new_directory_is_not_vouched_for_and_stays_so_until_it_is_marked() {
    let place = TestStore::new();
    let (store, opened) = place.open(Init::Fresh).expect("an empty directory becomes a node");
    assert_eq!(opened.standing, Directory::New);
    store.close().expect("the disk has space");
    drop(store);
    let (store, opened) = place.reopen();
    assert_eq!(opened.standing, Directory::New, "a restart vouches for nothing");
    store.mark_accepted().expect("the store takes writes").wait().expect("the disk has space");
    // What `as_killed` copies is another file.
    assert_eq!(place.as_killed().reopen().1.standing, Directory::Moved, "it survives a kill");
    store.close().expect("the disk has space");
    drop(store);
    assert_eq!(place.reopen().1.standing, Directory::Known, "and a clean stop");
}

/// The directory records the position at which each start began. That position is never less than one that the node
/// reported before the start.
#[test]
fn a_start_finds_all_that_was_synced_before_it() {
    let place = TestStore::new();
    let (store, first) = place.open(Init::Fresh).expect("an empty directory becomes a node");
    let begun = store.position();
    bump(&store, "a");
    let told = store.position();
    assert!(told > begun);
    let copy = place.as_killed();
    let (killed, opened) = copy.reopen();
    let run = first.runs.current();
    assert!(Sighting { run, position: told }.accepts(opened.runs.since(run), Options::default()), "{opened:?}");
    bump(&killed, "a");
    // The copy lacks this.
    bump(&store, "b");
    let later = Sighting { run, position: store.position() };
    assert!(!later.accepts(opened.runs.since(run), Options::default()), "{opened:?}");
    store.close().expect("the disk has space");
    drop(store);
    let (_, clean) = place.reopen();
    assert!(later.accepts(clean.runs.since(run), Options::default()), "{clean:?}");
}

#[test]
fn a_peer_that_lacks_what_it_had_is_refused_for_ever() {
    let place = TestStore::new();
    let store = place.init();
    let peer = NodeId(9);
    let meet = |store: &Store, run, position, since| {
        let now = Sighting { run: IncarnationId(run), position: Position(position) };
        store.remember_peer(
            peer,
            now,
            Asked { run: store.shared.storage.peers.incarnation(peer), since },
            Options::default(),
        )
    };
    assert_eq!(store.shared.storage.peers.incarnation(peer), None);
    meet(&store, 4, 10, Since::Same).expect("a new peer").wait().expect("the disk has space");
    assert!(meet(&store, 4, 12, Since::Same).expect("the same again").is_durable());
    store.shared.storage.peers.note_position(peer, IncarnationId(4), Position(70));
    store.shared.storage.peers.note_position(peer, IncarnationId(3), Position(900));
    store.write_peers().expect("the store takes writes");
    bump(&store, "takes it along");
    let killed = place.as_killed();
    let (after, _) = killed.reopen();
    for store in [&store, &after] {
        assert_eq!(store.shared.storage.peers.incarnation(peer), Some(IncarnationId(4)));
        for since in [Since::NextBeganAt(Position(69)), Since::Unknown] {
            assert!(matches!(meet(store, 5, 100, since), Err(PeerError::Unwelcome(Unwelcome::Copied))), "{since:?}");
        }
        meet(store, 6, 100, Since::NextBeganAt(Position(70)))
            .expect("it was restarted")
            .wait()
            .expect("the disk has space");
        assert!(
            matches!(meet(store, 4, 100, Since::Unknown), Err(PeerError::Unwelcome(Unwelcome::Copied))),
            "the run before is over"
        );
    }
}

/// Both sides of a connection call each other when a node comes back. The second hello names a past that the first one
/// has replaced, and the node was taken for a copy for a moment.
#[test]
fn a_peer_that_is_met_from_both_sides_at_once_is_no_copy() {
    let place = TestStore::new();
    let store = place.init();
    let peer = NodeId(9);
    let meet = |run, asked| {
        let now = Sighting { run: IncarnationId(run), position: Position(50) };
        let asked = Asked { run: asked, since: Since::NextBeganAt(Position(10)) };
        store.remember_peer(peer, now, asked, Options::default())
    };
    meet(1, None).expect("a new peer").wait().expect("the disk has space");
    let before = Some(IncarnationId(1));
    store
        .remember_peer(
            peer,
            Sighting { run: IncarnationId(2), position: Position(60) },
            Asked { run: before, since: Since::NextBeganAt(Position(50)) },
            Options::default(),
        )
        .expect("it was restarted")
        .wait()
        .expect("the disk has space");
    meet(2, before).expect("the same process").wait().expect("the disk has space");
    assert!(matches!(meet(3, before), Err(PeerError::Unwelcome(Unwelcome::NotRemembered))), "nobody can say yet");
    assert!(matches!(meet(3, Some(IncarnationId(2))), Err(PeerError::Unwelcome(Unwelcome::Copied))));
}

/// A second hello of the same start must not be trusted before the first one's memory is durable.
#[test]
fn a_peer_met_twice_is_trusted_when_it_is_remembered() {
    let place = TestStore::new();
    let store = stalled(&place, &small());
    let meet = || {
        let now = Sighting { run: IncarnationId(1), position: Position(1) };
        store
            .remember_peer(NodeId(9), now, Asked { run: None, since: Since::Same }, Options::default())
            .expect("the store takes writes")
    };
    let (first, second) = (meet(), meet());
    assert!(!second.is_durable());
    assert_eq!(store.pending().writes, 1);
    store.begin().expect("a thread can be started");
    second.wait().expect("the disk has space");
    first.wait().expect("the disk has space");
}
