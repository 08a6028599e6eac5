//! The story of a region that is cut off: its clients can still change a shopping cart, which is merged afterwards, but
//! cannot take a lock.
//!
//! ```text
//! A  in eu, with us   [read milk] [write milk,eggs]                 [lock: taken]
//! B  in ap, alone     [read milk] [write milk,tea]  [lock: refused]                 healed: [lock: taken]
//! C  in us                                                                          healed: [read both] [merge]
//! ```
//!
//! B asks while the lock is free: B is refused because it reaches no majority, not because another client holds the
//! lock.
//!
//! Source: DDIA chapter 9, figure 9-7.

use std::time::Duration;

use quorate_client::{Level, LockError};

use super::StoryError;
use super::record::{Claim, Ending, Run};
use super::stage::{N1, N2, N3, Stage};

/// Between two operations, so that they can be told apart.
const BETWEEN: Duration = Duration::from_millis(150);

pub(super) async fn play(stage: &mut Stage, local: Level) -> Result<Run, StoryError> {
    let cart = stage.set("cart").await?;
    let (lock, level) = (cart.replacen("cart", "lock", 1), local.base());
    let (a, b) = (stage.resident("A", &cart, N1, local), stage.resident("B", &cart, N3, local));
    let c = stage.resident("C", &cart, N2, Level::EachQuorum);
    c.write(level, "milk").await;
    let begin = stage.curtain().await;

    stage.cut_off(N3).await?;
    let (of_a, of_b) = (a.read(level).await, b.read(level).await);
    tokio::time::sleep(BETWEEN).await;
    let (eggs, tea) = (a.replace(level, "milk,eggs", &of_a).await, b.replace(level, "milk,tea", &of_b).await);
    tokio::time::sleep(BETWEEN).await;
    let (refused, _) = b.on(stage.locks(), &lock).try_lock().await;
    let (taken, lease) = a.on(stage.locks(), &lock).try_lock().await;
    if let Some(lease) = lease {
        lease.release().await.map_err(|error| Box::new(LockError::from(error)))?;
    }

    stage.reunite().await?;
    let both = c.read(level).await;
    c.replace(level, "milk,eggs,tea", &both).await;
    let merged = b.read(level).await;
    let (taken_later, _lease) = b.on(stage.locks(), &lock).try_lock().await;

    let mut claims =
        Vec::from([eggs, tea, taken, taken_later].map(|step| Claim::Ends { at: step.at, ending: Ending::Ok }));
    claims.extend([
        Claim::Ends { at: refused.at, ending: Ending::NotApplied },
        Claim::Shows { at: both.at, values: vec!["milk,eggs".to_owned(), "milk,tea".to_owned()] },
        Claim::Shows { at: merged.at, values: vec!["milk,eggs,tea".to_owned()] },
        Claim::LostUpdate(false),
    ]);
    Ok(stage.finish(local, begin, claims))
}
