//! The story of blind writes: a write without a context follows another write, and then two writes run at once. All
//! writes but that of 2 have a context.
//!
//! ```text
//! A  via n1   [write 1]                       [write 3]
//! B  via n3              [write 2]            [write 4]
//! R  via n2                         [read]               [read]
//!      r2w2                         1 + 2                3 + 4
//!      quorum                       2                    3 + 4
//!      linearizable                 2                    3 or 4
//! ```
//!
//! n3 never gets the first write, so only a read of a majority tells it what to replace. The last two writes are sent
//! over slow links, so neither can see the other.
//!
//! Source: DDIA chapter 9, "linearizability and quorums".

use std::time::Duration;

use quorate_client::Level;
use tokio::time::sleep;

use super::StoryError;
use super::actor::Actor;
use super::record::{Claim, Ending, Run};
use super::stage::{N1, N2, N3, Stage};

/// How late the messages of both coordinators are, while their writes overlap.
const LATE: Duration = Duration::from_millis(100);
/// Between two operations, so that they can be told apart.
const BETWEEN: Duration = Duration::from_millis(120);

pub(super) async fn play(stage: &mut Stage, level: Level) -> Result<Run, StoryError> {
    let key = stage.set("x").await?;
    let (a, b, reader) = (stage.client("A", &key, N1), stage.client("B", &key, N3), stage.client("R", &key, N2));
    stage.watch(&key);
    a.write(level, "0").await;
    let before = a.read(level).await;
    stage.until_all_hold("0").await?;
    let begin = stage.curtain().await;

    // A linearizable write takes no context.
    let is_ordered = level == Level::Linearizable;
    let edit = async |writer: &Actor, value, read| {
        if is_ordered { writer.write(level, value).await } else { writer.replace(level, value, read).await }
    };
    stage.cut(N1, N3).await?;
    let first = edit(&a, "1", &before).await;
    sleep(BETWEEN).await;
    let second = b.write(level, "2").await;
    sleep(BETWEEN).await;
    let after_sequence = reader.read(level).await;
    stage.heal().await?;
    sleep(BETWEEN).await;

    stage.slow(N1, LATE).await?;
    stage.slow(N3, LATE).await?;
    let (third, fourth) = tokio::join!(edit(&a, "3", &after_sequence), edit(&b, "4", &after_sequence));
    stage.heal().await?;
    sleep(BETWEEN).await;
    let after_overlap = reader.read(level).await;

    let shows = |at, values: &[&str]| Claim::Shows { at, values: values.iter().map(|it| (*it).to_owned()).collect() };
    let mut claims = Vec::from([first, second, third, fourth].map(|it| Claim::Ends { at: it.at, ending: Ending::Ok }));
    claims.extend([
        shows(after_sequence.at, if level.is_strict() { &["2"] } else { &["1", "2"] }),
        if is_ordered { Claim::Siblings(false) } else { shows(after_overlap.at, &["3", "4"]) },
        Claim::Linearizable(is_ordered),
    ]);
    Ok(stage.finish(level, begin, claims))
}
