//! Paxos repair: finishes what dead coordinators left undecided. [`crate::replica::undecided`] has the schedule.

use futures::{StreamExt, stream};
use quorate_anti_entropy::index;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::paxos::Change;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::transaction::votes::Votes;
use quorate_protocol::{KeyRecord, Tick};

use crate::coordinator::request::Request;
use crate::env::{Event, PageLimit};
use crate::replica::index::Search;
use crate::replica::loading::{is_in_memory, load};
use crate::replica::undecided::{FINISH_MICROS, Left, rank};
use crate::task::{AT_ONCE_MAX, SMALL_AT_ONCE_MAX, Signal};
use crate::transaction::coordinator::is_small;
use crate::transaction::recovery;
use crate::{Env, Node, coordinator};

/// How often to check for keys that are due, in microseconds.
const EVERY: u64 = 500_000;
/// Undecided keys that are noted in one go.
const PAGE: PageLimit = PageLimit { count: 256, bytes: 1 << 20 };

/// Finishes keys, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let has_overflowed = Signal::default();
    let finish = async {
        loop {
            let began = node.now();
            if node.serves().is_ok() {
                finish_due(node, began).await;
            }
            if node.undecided().take_overflow() {
                has_overflowed.raise();
            }
            node.env.sleep_until(began.after(EVERY)).await;
        }
    };
    let search = async {
        loop {
            for part in node.layout().parts() {
                if let Err(refusal) = find(node, part).await {
                    tracing::debug!(%refusal, "records were not searched for undecided keys");
                }
            }
            has_overflowed.raised().await;
        }
    };
    futures::future::join(finish, search).await;
}

/// Finishes the keys that have waited for long enough at `now`. One that fails stays noted.
pub async fn finish_due(node: &Node<impl Env>, now: Tick) {
    crate::replica::worst_case::serve_due_notices(node, now);
    let (layout, me) = (node.layout(), node.me());
    let due = node.undecided().due(now, |key| Some(rank(&layout.of_part(key.part())?.homes, me)));
    if due.is_empty() {
        return;
    }
    let finish_one = |key| async move {
        match finish(node, key).await {
            Ok(()) => node.env.observe(Event::Finished),
            Err(failure) => tracing::debug!(reason = %failure.reason, "undecided key not finished"),
        }
    };
    let (small, others): (Vec<_>, Vec<_>) = due.into_iter().partition(|key| is_small(node, key));
    stream::iter(others).for_each_concurrent(AT_ONCE_MAX, finish_one).await;
    stream::iter(small).for_each_concurrent(SMALL_AT_ONCE_MAX, finish_one).await;
    node.undecided().tried();
}

/// Finishes an undecided key. A linearizable read decides the key, and waits for a transaction that writes the key.
/// Recovery then resolves the remaining votes.
async fn finish(node: &Node<impl Env>, key: StorageKey) -> Result<(), Failure> {
    let deadline = || node.now().after(FINISH_MICROS);
    let drop_votes = || coordinator::run_own(node, Request::own(key.clone(), deadline(), Change::Identity));
    let accepted = || {
        is_in_memory(node, &key)
            .then(|| node.with_record(&key, |records, store| records.accepted(store, &key)).ok())??
    };
    let has_only_spent = |votes: &Votes| !votes.is_empty() && votes.iter().all(|vote| recovery::is_spent(node, vote));
    // Most keys here were deleted by a transaction, or expire. They need no read before their round.
    if let Some(before) = accepted().filter(|it| has_only_spent(&it.state.votes)) {
        drop_votes().await?;
        if accepted().is_some_and(|after| after.ballot > before.ballot) {
            return Ok(());
        }
    }
    let votes =
        coordinator::run_own(node, Request::linearizable_read(key.clone(), deadline())).await?.into_state().votes;
    if !votes.is_empty() {
        futures::future::join_all(votes.iter().map(|vote| recovery::resolve(node, vote))).await;
        drop_votes().await?;
    }
    Ok(())
}

/// Notes the undecided keys among the records of a part.
///
/// # Errors
/// The records cannot be read from the disk.
pub async fn find(node: &Node<impl Env>, part: StoredPart) -> Result<(), Refusal> {
    let is_undecided = KeyRecord::is_unfinished;
    let mut search = Search::new(part, vec![index::unfinished(part)], PAGE);
    let pick =
        move |key: &[u8], record| is_undecided(&record).then(|| (StorageKey::new(part.1, part.0, key), key.len()));
    while let Some(keys) = search.next(node, pick).await? {
        for key in keys {
            load(node, &key).await;
            // Only the volatile state may say that the state was chosen.
            if is_undecided(&node.with_record(&key, |records, store| records.latest(store, &key))?) {
                node.undecided().note(&key, Left::Waiting, node.now());
            }
        }
    }
    Ok(())
}
