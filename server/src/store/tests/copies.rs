//! What is taken for a copy or a rollback of a data directory, and what is not.

use super::*;

/// A node that has served, and a place for its backup. None where files have no birth time.
fn served() -> Option<(TestStore, TestStore, Store)> {
    let place = TestStore::new();
    fs::metadata(place.path()).and_then(|it| it.created()).inspect_err(|error| println!("skipped: {error}")).ok()?;
    let store = place.init();
    store.mark_accepted().and_then(Commit::wait).expect("the disk has space");
    Some((place, TestStore::new(), store))
}

fn shell(place: &TestStore, backup: &TestStore, line: &str) {
    let status = Command::new("sh").args(["-ec", line]).current_dir(place.path()).env("B", backup.path()).status();
    assert!(status.expect("a shell is there").success(), "{line}");
}

/// After `chown -R`, two whole nodes of three once served nothing.
#[test]
fn other_owners_modes_and_times_make_no_copy() {
    for line in ["chown -R $(id -u) .", "chmod -R g+rwX .", "find . -exec touch {} +", "cp -al . $B"] {
        let Some((place, backup, store)) = served() else { return };
        drop(store);
        shell(&place, &backup, line);
        let (store, opened) = place.reopen();
        assert_eq!(opened.standing, Directory::Known, "{line}");
        shell(&place, &backup, "chmod o-r db/place");
        store.close().expect("the disk has space");
        drop(store);
        assert_eq!(place.reopen().1.standing, Directory::Known, "changed while it ran");
        shell(&place, &backup, "rmdir db/witness-*");
        assert_eq!(place.reopen().1.standing, Directory::Known, "as an earlier release judges it");
    }
}

#[test]
fn a_copy_is_one_even_if_it_shares_its_files() {
    for line in ["cp -a . $B", "cp -al . $B", "cp -al . $B; rmdir $B/db/witness-*"] {
        let Some((place, backup, store)) = served() else { return };
        drop(store);
        shell(&place, &backup, line);
        assert_eq!(backup.reopen().1.standing, Directory::Moved, "{line}");
    }
}

#[test]
fn a_backup_that_is_written_over_the_files_is_a_rollback_until_it_is_settled() {
    let restores = [
        "cp -a $B/. .",
        "cp -r $B/. .",
        "rmdir db/witness-*; cp -a $B/. .",
        "rmdir $B/db/witness-*; cp -a $B/. .",
        "rmdir db/witness-* $B/db/witness-*; cp -a $B/. .",
        "cp -a $B/db/*.log db",
    ];
    for line in restores {
        let Some((place, backup, store)) = served() else { return };
        shell(&place, &backup, "cp -a . $B");
        // waits for: the witness, which is renamed ten times a second at most
        thread::sleep(Duration::from_millis(110));
        bump(&store, "lost");
        drop(store);
        shell(&place, &backup, line);
        assert_eq!(place.reopen().1.standing, Directory::Moved, "{line}");
        let (store, opened) = place.reopen();
        assert_eq!((opened.standing, durable_count(&store, "lost")), (Directory::Moved, 0), "{line}");
        store.settle_directory().expect("writable");
        drop(store);
        assert_eq!(place.reopen().1.standing, Directory::Known, "{line}");
    }
}
