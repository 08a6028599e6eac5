//! The story of last write wins: three writes are ordered by wall clocks, by Lamport timestamps and by version vectors.
//!
//! ```text
//! A  via n1, whose clock is ahead   [write a]
//! B                                           [read a] [write b]
//! C                                           [read a]           [write c]
//! ```
//!
//! The store has version vectors only. The other two rules are applied here, to the same writes: with the wall clock
//! that each coordinator shows, and with a counter above those of the values that the writer had read.
//!
//! Source: DDIA chapter 8, figure 8-3, and chapter 9, figure 9-8.

use std::time::Duration;

use quorate_client::Level;

use super::StoryError;
use super::actor::Step;
use super::record::{Answer, Claim, Ending, Run, Stamps};
use super::stage::{N1, N2, N3, Stage};

/// How far the clock of n1 is ahead: longer than the story lasts.
const AHEAD_SECONDS: i64 = 5;
/// Between two operations, so that they can be told apart.
const BETWEEN: Duration = Duration::from_millis(150);

pub(super) async fn play(stage: &mut Stage, level: Level) -> Result<Run, StoryError> {
    let key = stage.set("x").await?;
    let (a, b, c) = (stage.client("A", &key, N1), stage.client("B", &key, N2), stage.client("C", &key, N3));
    let begin = stage.curtain().await;
    stage.skew(N1, AHEAD_SECONDS).await?;

    let mut stamps = Vec::<Stamps>::new();
    let mut stamp = async |value: &str, node, seen: Vec<String>, written: Step| {
        let counter =
            stamps.iter().filter(|earlier| seen.contains(&earlier.value)).map(|earlier| earlier.lamport.0).max();
        stamps.push(Stamps {
            value: value.to_owned(),
            wall_ms: stage.wall_ms(node).await?,
            lamport: (counter.unwrap_or(0) + 1, node),
            vector: written.context.and_then(|context| stage.vector(&key, &context)).unwrap_or_default(),
        });
        tokio::time::sleep(BETWEEN).await;
        Ok::<_, StoryError>(())
    };
    stamp("a", N1, Vec::new(), a.write(level, "a").await).await?;
    let (of_b, of_c) = (b.read(level).await, c.read(level).await);
    tokio::time::sleep(BETWEEN).await;
    stamp("b", N2, of_b.answer.texts(), b.replace(level, "b", &of_b).await).await?;
    stamp("c", N3, of_c.answer.texts(), c.replace(level, "c", &of_c).await).await?;
    let left = a.read(level).await;

    let mut claims =
        vec![Claim::Shows { at: left.at, values: vec!["b".to_owned(), "c".to_owned()] }, Claim::LostUpdate(false)];
    for (rule, winner, told) in [
        ("wall clocks", stamps.iter().max_by_key(|stamps| stamps.wall_ms), "a"),
        ("Lamport", stamps.iter().max_by_key(|stamps| stamps.lamport), "c"),
    ] {
        let kept = Answer::new(Ending::Ok, Vec::from_iter(winner.map(|stamps| stamps.value.clone().into())));
        let step = stage.outsider(rule, &key).other("would keep", async { kept }).await;
        claims.push(Claim::Shows { at: step.at, values: vec![told.to_owned()] });
    }
    Ok(Run { stamps, ..stage.finish(level, begin, claims) })
}
