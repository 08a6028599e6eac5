//! Faults of single writes: a *trap* loses the answer of the next write of a key with some prefix, or holds that write.
//!
//! Only the nodes that run have a trap. A node that is restarted or resumed later lets every write pass.

use std::time::Duration;

use futures::future::try_join_all;
use quorate_rpc::admin::Trap;
use quorate_rpc::net::Tcp;
use tokio::time::{Instant, sleep};

use super::{Cluster, ClusterError, Life, LinkError, link};

/// How long a test waits for its write to reach a trap, and how often it looks.
const HELD_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(10);

impl Cluster {
    /// Sets a trap.
    ///
    /// # Errors
    /// [`ClusterError`] if a running node cannot be told, or has too many traps.
    pub async fn set_trap(&self, trap: &Trap) -> Result<(), ClusterError> {
        let are_set = self.ask_running(|address| link::set_trap(&Tcp, address, self.id(), trap.clone())).await?;
        are_set.iter().all(|is_set| *is_set).then_some(()).ok_or(ClusterError::TooManyTraps)
    }

    /// Waits until a trap holds a write.
    ///
    /// # Errors
    /// [`ClusterError::NothingHeld`] if no write comes in time.
    pub async fn wait_until_held(&self) -> Result<(), ClusterError> {
        let until = Instant::now() + HELD_WITHIN;
        while Instant::now() < until {
            if self.ask_running(|address| link::held(&Tcp, address, self.id())).await?.iter().any(|held| *held > 0) {
                return Ok(());
            }
            sleep(LOOK_EVERY).await;
        }
        Err(ClusterError::NothingHeld { within: HELD_WITHIN })
    }

    /// Lets the held writes go on, and removes all traps.
    ///
    /// # Errors
    /// [`ClusterError::Faults`] if a running node cannot be told.
    pub async fn release(&self) -> Result<(), ClusterError> {
        self.ask_running(|address| link::release(&Tcp, address, self.id(), None)).await.map(drop)
    }

    async fn ask_running<'a, T, F: Future<Output = Result<T, LinkError>>>(
        &'a self,
        ask: impl Fn(&'a str) -> F,
    ) -> Result<Vec<T>, ClusterError> {
        let asked = self.nodes().filter(|node| node.life() == Life::Running).map(|node| {
            let answer = ask(node.address());
            async move { answer.await.map_err(|source| ClusterError::Faults { node: node.id(), source }) }
        });
        try_join_all(asked).await
    }
}
