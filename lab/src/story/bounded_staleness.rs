//! The story of bounded staleness, `within:T`: while a region is cut off, its replica answers reads for the time T, and
//! then refuses them.
//!
//! ```text
//! W  in eu            cut: [write 12]
//! R  in ap  [read 10]                 [read 10: within T]   [read: refused]   healed: [read 12]
//! ```

use std::time::Duration;

use quorate_client::Level;
use tokio::time::sleep;

use super::StoryError;
use super::record::{Claim, Ending, Run};
use super::stage::{N1, N3, Stage};

/// Well within the bound.
const SOON: Duration = Duration::from_millis(250);

/// Longer than the bound.
const LATER: Duration = Duration::from_millis(2_200);

/// Longer than the pause between two polls.
const POLLED: Duration = Duration::from_millis(700);

pub(super) async fn play(stage: &mut Stage, scoped: Level) -> Result<Run, StoryError> {
    let (key, level, has_bound) = (stage.set("price").await?, scoped.base(), scoped.bound().is_some());
    let (writer, reader) = (stage.client("W", &key, N1), stage.resident("R", &key, N3, scoped));
    stage.watch(&key);
    writer.write(Level::All, "10").await;
    if has_bound {
        stage.until_local(scoped, &key).await?;
        sleep(POLLED).await;
    }
    let begin = stage.curtain().await;
    let first = reader.read(level).await;
    stage.begin_cut(N3).await?;
    writer.write(Level::Quorum, "12").await;
    sleep(SOON).await;
    let soon = reader.read(level).await;
    sleep(LATER).await;
    let late = reader.within(POLLED).read(level).await;
    stage.reunite().await?;
    stage.until_all_hold("12").await?;
    let shows = |at, value: &str| Claim::Shows { at, values: vec![value.to_owned()] };
    let claims = vec![
        Claim::Local { at: first.at },
        shows(soon.at, "10"),
        if has_bound { Claim::Ends { at: late.at, ending: Ending::NotApplied } } else { shows(late.at, "10") },
        shows(reader.read(level).await.at, "12"),
    ];
    Ok(stage.finish(scoped, begin, claims))
}
