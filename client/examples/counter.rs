//! One counter, raised by 64 tasks at once: operations that wait for the same key share a round of consensus.
//!
//! `cargo run --release -p quorate-client --example counter [BUCKET]`, with `QUORATE_CLUSTER` set as `quorate demo`
//! says.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use quorate_client::{Bucket, Client};

/// As `quorate bench` has them.
const TASKS: usize = 64;
const CONNECTIONS: usize = 4;

const SECONDS: u8 = 5;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (seeds, name) = (std::env::var("QUORATE_CLUSTER")?, std::env::args().nth(1).unwrap_or("default".to_owned()));
    let clients = try_join_all((0..CONNECTIONS).map(|_| Client::connect(&seeds))).await?;
    let bucket = clients[0].bucket(&name);
    let before = bucket.incr("visits", 0).await?;
    let end = Instant::now() + Duration::from_secs(SECONDS.into());
    let tasks = clients.iter().cycle().take(TASKS).map(|kv| tokio::spawn(count_until(end, kv.bucket(&name))));
    let count = try_join_all(tasks).await?.into_iter().sum::<Result<i64, _>>()?;
    let grown = bucket.incr("visits", 0).await? - before;
    println!("{count} increments, {} a second; the counter grew by {grown}", count / i64::from(SECONDS));
    Ok(())
}

async fn count_until(end: Instant, bucket: Bucket) -> Result<i64, quorate_client::Error> {
    let mut count = 0;
    while Instant::now() < end {
        bucket.incr("visits", 1).await?;
        count += 1;
    }
    Ok(count)
}
