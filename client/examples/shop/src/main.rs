//! Serves the shop. Start `quorate demo`, then `cargo run`; `README.md` shows some requests.

use std::env;

use quorate_client::Client;
use shop::Shop;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let seeds = env::var("QUORATE_CLUSTER").unwrap_or_else(|_| "127.0.0.1:7400,127.0.0.1:7401".to_owned());
    let address = env::args().nth(1).unwrap_or_else(|| "127.0.0.1:3000".to_owned());
    let shop = Shop::open(&Client::connect(&seeds).await?).await?;
    let listener = TcpListener::bind(address).await?;
    println!("http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, shop.routes()).await?)
}
