//! The cart of `docs/manual/first-hour.md`: two devices write at the same time, and a reader merges their siblings.
//!
//! `cargo run --release -p quorate-client --example cart`, with `QUORATE_CLUSTER` set as `quorate demo` says.

use std::collections::BTreeSet;

use quorate_client::{Client, Read};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let kv = Client::connect(&std::env::var("QUORATE_CLUSTER").unwrap_or("127.0.0.1:7400".to_owned())).await?;
    let old = kv.get("cart:kim").await?;
    kv.put("cart:kim", "cap").context(old.context()).await?;

    let seen = kv.get("cart:kim").await?; // both devices read this
    kv.put("cart:kim", "cap,poster").context(seen.context()).await?; // the phone adds a poster
    kv.put("cart:kim", "cap,shirt").context(seen.context()).await?; // the laptop adds a shirt

    let both = kv.get("cart:kim").await?;
    let carts = texts(&both);
    println!("siblings: {}", carts.join(" | "));

    let items: BTreeSet<&str> = carts.iter().flat_map(|cart| cart.split(',')).collect();
    kv.put("cart:kim", Vec::from_iter(items).join(",")).context(both.context()).await?;
    println!("merged: {}", texts(&kv.get("cart:kim").await?).join(" | "));
    Ok(())
}

fn texts(read: &Read) -> Vec<String> {
    let sorted: BTreeSet<_> = read.values().map(|value| String::from_utf8_lossy(value).into_owned()).collect();
    sorted.into_iter().collect()
}
