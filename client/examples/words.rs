//! Counts the words of a log, exactly once: kill it at any moment, or run several.
//!
//! ```sh
//! quorate log push text < README.md
//! cargo run --release --example words -- 127.0.0.1:7400 text
//! quorate get words:the --level linearizable
//! ```

use std::error::Error;

use quorate_client::{Client, Entry, Transaction};

/// Entries of one transaction. Their different words are its keys, of which it has 1,024 at most.
const BATCH: usize = 4;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let usage = "usage: words SEEDS LOG [ENTRIES PER TRANSACTION]";
    let (seeds, log) = arguments.next().zip(arguments.next()).ok_or(usage)?;
    let batch = arguments.next().map_or(Ok(BATCH), |batch| batch.parse())?;

    let kv = Client::connect(&seeds).await?;
    // The counts and the step to the next entry are one transaction.
    let count = async |transaction: &mut Transaction, entry: &Entry| -> Result<(), Box<dyn Error>> {
        for word in String::from_utf8_lossy(&entry.value).split_whitespace() {
            transaction.incr(format!("words:{word}"), 1);
        }
        Ok(())
    };
    let end = kv.log(log).consumer("words").batch(batch).catch_up(count).await?;
    println!("{end} entries are counted");
    Ok(())
}
