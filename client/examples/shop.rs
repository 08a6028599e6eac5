//! The program that `docs/manual/rust.md` shows, here so that it is compiled. To run it, start `quorate demo` in
//! another terminal.

use quorate_client::{Client, Level, Outcome};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let kv = Client::connect("127.0.0.1:7400,127.0.0.1:7401").await?;
    kv.put("cart:7", "bread").await?;
    let cart = kv.get("cart:7").at_level(Level::Quorum).await?.single()?;
    println!("{cart:?}");

    let sell = || kv.incr("sold", 1).idempotency_key("order 17"); // a retry does not count again
    match sell().await {
        Ok(sold) => println!("{sold} sold"),
        Err(error) if error.outcome() == Outcome::NotApplied => return Err(error.into()), // it has no effect
        Err(_may_be_applied) => println!("{} sold", sell().await?),
    }
    Ok(())
}
