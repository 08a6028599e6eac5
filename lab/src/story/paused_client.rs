//! The story of fencing tokens: the holder of a lock pauses until another client has the lock, and then writes as if it
//! still held the lock.
//!
//! ```text
//! A   [takes the lock]  ~~~~~~~~~~~ paused ~~~~~~~~~~~~~  [writes]
//! B     [waits for the lock, takes it] [writes]
//! ```
//!
//! The lock is that of the client library: a semaphore with one permit, whose holder names itself as an elected leader
//! does. Its *token* grows with every holder. In the first run the writes carry no token. In the second each write
//! comes with its holder's token, and the store refuses the lower one.
//!
//! A takes the lock on a runtime of its own, which then runs no more: nothing renews or releases the lock. The store
//! cannot tell that from a stopped process.
//!
//! Source: DDIA, figures 8-4 and 8-5.

use std::num::NonZeroU16;
use std::time::Duration;

use quorate_client::{Client, Level, Token};

use super::StoryError;
use super::record::{Claim, Ending, Run};
use super::stage::{DEADLINE, LOCKS, N1, N2, N3, Stage};

const PERMITS: NonZeroU16 = NonZeroU16::MIN;
/// How long a holder may rely on the lock.
const LEASE: Duration = Duration::from_millis(300);
/// How long A is paused.
const PAUSED: Duration = Duration::from_millis(700);

pub(super) async fn play(stage: &mut Stage, level: Level) -> Result<Run, StoryError> {
    let file = stage.set("file").await?;
    let lock = file.replacen("file", "lock", 1);
    let (a, b) = (stage.client("A", &file, N1), stage.client("B", &file, N2));
    stage.watch(&file);
    a.write(level, "draft").await;
    stage.until_all_hold("draft").await?;
    let begin = stage.curtain().await;
    let (lock_of_a, lock_of_b) = (a.on(stage.locks(), &lock), b.on(stage.locks(), &lock));
    let held = lock_of_a.lock(take_and_stand_still(stage.seeds(), lock.clone())).await?;
    a.read(level).await;
    let is_fenced = level == Level::Linearizable;
    let ((), lease) = tokio::join!(a.pause(PAUSED, "paused"), async {
        let lease =
            lock_of_b.lock(stage.locks().via(N2).lock(&lock).permits(PERMITS).holder("B")).await.map_err(Box::new)?;
        b.read(level).await;
        b.fenced(is_fenced.then(|| lease.token())).write(level, "B").await;
        Ok::<_, StoryError>(lease)
    });
    let _lease = lease?;
    stage.until_all_hold("B").await?;
    let late = a.fenced(is_fenced.then_some(held)).write(level, "A").await;
    let left = b.read(level).await;
    let (claim, survivor) = if is_fenced {
        (Claim::Ends { at: late.at, ending: Ending::NotApplied }, "B")
    } else {
        (Claim::LostUpdate(true), "A")
    };
    stage.until_holds(&[N1, N2, N3], survivor, LEASE).await;
    Ok(stage.finish(level, begin, vec![claim, Claim::Shows { at: left.at, values: vec![survivor.to_owned()] }]))
}

/// Takes the lock as a program that does not run any more from then on.
async fn take_and_stand_still(seeds: String, lock: String) -> Result<Token, StoryError> {
    let program = move || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(StoryError::Runtime)?;
        let client = runtime.block_on(Client::builder().seeds(&seeds).deadline(DEADLINE).connect())?;
        let take = client.bucket(LOCKS).via(N1).lock(lock).permits(PERMITS).holder("A").ttl(LEASE);
        Ok(runtime.block_on(take.into_future()).map_err(Box::new)?.token())
    };
    tokio::task::spawn_blocking(program).await.expect("taking a lock does not panic")
}
