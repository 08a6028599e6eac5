//! The price of linearizability: one write and one read, while the regions move apart.
//!
//! ```text
//! A   [write] [read]   [ write ] [ read ]   [     write     ] [   read   ]
//!     20 ms apart      80 ms apart          200 ms apart
//! ```
//!
//! The story claims only lower bounds, which hold on a machine of any speed.
//!
//! Source: DDIA chapter 9, "linearizability and network delays".

use std::time::Duration;

use quorate_client::Level;

use super::StoryError;
use super::record::{Claim, Run};
use super::stage::{N1, Stage};

const ROUND_TRIPS_MS: [u64; 3] = [20, 80, 200];
/// Between two operations, so that they can be told apart.
const BETWEEN: Duration = Duration::from_millis(60);

pub(super) async fn play(stage: &mut Stage, level: Level) -> Result<Run, StoryError> {
    let key = stage.set("x").await?;
    let a = stage.resident("A", &key, N1, level);
    stage.watch(&key);
    a.write(level.base(), "0").await;
    stage.until_all_hold("0").await?;
    // Replies that are still under way at the former distance would hold up the first write.
    tokio::time::sleep(3 * BETWEEN).await;
    let begin = stage.curtain().await;

    let mut claims = vec![Claim::Stale(false)];
    for (value, round_trip) in ["1", "2", "3"].into_iter().zip(ROUND_TRIPS_MS.map(Duration::from_millis)) {
        stage.spread(round_trip).await?;
        let write = a.write(level.base(), value).await;
        stage.until_all_hold(value).await?;
        let read = a.read(level.base()).await;
        tokio::time::sleep(BETWEEN).await;
        claims.extend([write.at, read.at].map(|at| {
            if level == Level::LocalQuorum { Claim::Local { at } } else { Claim::Waits { at, least: round_trip } }
        }));
    }
    Ok(stage.finish(level, begin, claims))
}
