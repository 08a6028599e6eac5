//! Prepares a local cluster for reads at `within:T` (bounded staleness): turns on the change feed, and waits until no
//! replica is behind.

use std::time::{Duration, Instant};

use quorate_client::{Client, Level, Staleness};
use quorate_protocol::BucketName;
use quorate_protocol::membership::layout::{FeedChange, LayoutChange};
use quorate_rpc::kv::LayoutRequest;
use tokio::time::sleep;

use super::{Cluster, ClusterError};

const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

impl Cluster {
    /// Gives the default bucket a change feed of an hour.
    ///
    /// # Errors
    /// The nodes have not agreed on the change feed in time.
    pub async fn enable_feed(&self) -> Result<(), ClusterError> {
        let change = FeedChange { bucket: BucketName::default_bucket(), keep_ms: 3_600_000, nonce: rand::random() };
        let attempt = async |turn: usize| {
            let operator = Client::builder().seeds(&self.seeds()).operator().connect().await?;
            let request = LayoutRequest::new(LayoutChange::Feed(change.clone()), operator.ring().epoch(), None);
            operator.change_layout(operator.nodes()[turn % operator.nodes().len()], request).await??;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
        };
        let (begun, mut turn) = (Instant::now(), 0);
        while let Err(source) = attempt(turn).await {
            turn += 1;
            if begun.elapsed() > PATIENCE {
                return Err(ClusterError::NoFeed { source });
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Reads a key through every node until none is behind, for ten seconds at most. A replica polls only after a read.
pub async fn until_local(client: &Client, level: Level, key: impl AsRef<[u8]>) {
    let begun = Instant::now();
    for node in client.nodes() {
        let bucket = client.default_bucket().at_level(level).via(node);
        let is_behind = |read: quorate_client::Read| matches!(read.staleness(), Some(Staleness::Behind { .. }));
        while bucket.get(&key).await.is_ok_and(is_behind) && begun.elapsed() < PATIENCE {
            sleep(PAUSE).await;
        }
    }
}
