//! A semaphore with three permits. Start five copies of this program while `quorate demo` runs in another terminal.
//!
//! Pause one copy for a while with SIGSTOP. Another copy gets its permit, and the cluster refuses the late result of
//! the paused copy.

use std::num::NonZeroU16;
use std::time::Duration;

use quorate_client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let seeds = std::env::var("QUORATE_CLUSTER").unwrap_or_else(|_| "127.0.0.1:7400,127.0.0.1:7401".to_owned());
    let kv = Client::connect(&seeds).await?;
    let three = NonZeroU16::new(3).expect("three is not zero");
    for job in 1..=10 {
        let permit = kv.lock("jobs").permits(three).ttl(Duration::from_secs(3)).await?;
        let name = String::from_utf8_lossy(permit.name()).into_owned();
        println!("job {job} runs under {name}");
        tokio::time::sleep(Duration::from_secs(1)).await;
        // Each permit guards a key of its own: a late holder of it overwrites nothing of the next.
        match kv.put(format!("result:{name}"), format!("job {job}")).fence(&permit).await {
            Ok(_) => println!("job {job} is done"),
            Err(error) => println!("job {job} has failed: {error}"),
        }
        permit.release().await?;
    }
    Ok(())
}
