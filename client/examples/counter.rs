//! One counter, raised by 64 tasks at once: operations that wait for the same key share a round of consensus.
//!
//! `cargo run --release -p quorate-client --example counter [BUCKET]`, with `QUORATE_CLUSTER` set as `quorate demo`
//! says.

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use quorate_client::Client;

const TASKS: usize = 64;
const SECONDS: u8 = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let kv = Client::connect(&std::env::var("QUORATE_CLUSTER")?).await?;
    let bucket = std::env::args().nth(1).map_or_else(|| kv.default_bucket(), |name| kv.bucket(&name));
    let before = bucket.incr("visits", 0).await?;
    let end = Instant::now() + Duration::from_secs(SECONDS.into());
    let count = async |_| {
        let mut count = 0;
        while Instant::now() < end {
            bucket.incr("visits", 1).await?;
            count += 1;
        }
        Ok::<i64, quorate_client::Error>(count)
    };
    let count: i64 = try_join_all((0..TASKS).map(count)).await?.into_iter().sum();
    let grown = bucket.incr("visits", 0).await? - before;
    println!("{count} increments, {} a second; the counter grew by {grown}", count / i64::from(SECONDS));
    Ok(())
}
