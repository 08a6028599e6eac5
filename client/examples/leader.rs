//! Leader election with a lock. Start several copies of this program while `quorate demo` runs in another terminal.
//!
//! Then kill the leader, or pause it for a while with SIGSTOP. Another copy takes over, and the cluster refuses the
//! late writes of the old leader.

use std::time::Duration;

use quorate_client::{Client, Lease};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let seeds = std::env::var("QUORATE_CLUSTER").unwrap_or_else(|_| "127.0.0.1:7400,127.0.0.1:7401".to_owned());
    let kv = Client::connect(&seeds).await?;
    let me = format!("process {}", std::process::id());
    loop {
        println!("{me} waits to lead");
        let lease = kv.lock("leader").ttl(Duration::from_secs(3)).holder(me.clone()).await?;
        println!("{me} leads");
        if let Err(error) = lead(&kv, &lease, &me).await {
            println!("{me} leads no more: {error}");
        }
    }
}

/// Writes with the lease's token until it is lost. No check of the clock could replace that: between any check and the
/// write the program may stand still.
async fn lead(kv: &Client, lease: &Lease, me: &str) -> Result<(), quorate_client::Error> {
    for step in 1.. {
        kv.put("work", format!("step {step} by {me}")).fence(lease).await?;
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(500)) => {}
            () = lease.lost() => break,
        }
    }
    Ok(())
}
