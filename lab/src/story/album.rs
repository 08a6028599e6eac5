//! The story of a causality violation: a reader sees an album that names a photo, but the reader's replica lacks the
//! photo.
//!
//! At `one` the story is played a second time, with a causal barrier between the writes of the photo and of the album.

use std::time::Duration;

use quorate_client::{Barrier, Level, Session};
use tokio::time::sleep;

use super::StoryError;
use super::record::{Answer, Claim, Ending, Run};
use super::stage::{DEADLINE, N1, N2, N3, Stage};

const BETWEEN: Duration = Duration::from_millis(100);

pub(super) async fn play(stage: &mut Stage, level: Level) -> Result<Run, StoryError> {
    let (album, session) = (stage.set("album").await?, Session::new());
    let (writer, reader, bucket) = (stage.client("A", &album, N2), stage.client("B", &album, N3), stage.bucket());
    stage.watch(&album);
    let (begin, mut claims) = (stage.curtain().await, Vec::new());
    stage.cut(N1, N3).await?;
    for (name, publishes) in [("cat", false), ("dog", true)].into_iter().take(if level == Level::One { 2 } else { 1 }) {
        let photo = album.replacen("album", name, 1);
        writer.on(bucket.clone().session(&session), &photo).via(N1).write(level, "photo").await;
        sleep(BETWEEN).await;
        if publishes {
            let barrier = async {
                let published = session.publish(&bucket.clone().via(N2), Barrier::All).await;
                Answer::new(if published.is_ok() { Ending::Ok } else { Ending::NotApplied }, vec!["done".into()])
            };
            writer.other("publish", barrier).await;
            sleep(BETWEEN).await;
        }
        writer.write(level, name).await;
        stage.until_holds(&[N3], name, DEADLINE).await;
        sleep(BETWEEN).await;
        claims.push(Claim::Shows { at: reader.read(level).await.at, values: vec![name.to_owned()] });
        sleep(BETWEEN).await;
        let values = Vec::from_iter((publishes || level != Level::One).then(|| "photo".to_owned()));
        claims.push(Claim::Shows { at: reader.on(bucket.clone(), &photo).read(level).await.at, values });
        sleep(BETWEEN).await;
    }
    stage.heal().await?;
    Ok(stage.finish(level, begin, claims))
}
