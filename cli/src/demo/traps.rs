//! The prompt's commands that control when a write arrives.
//!
//! `lose` drops the answer to the next write, and `hold` delays that write until `release`. `held` waits until a write
//! is held, and `sync` until every running node has all acknowledged writes.

use std::time::Duration;

use quorate_client::Client;
use quorate_lab::cluster::{ClusterError, Life};
use quorate_rpc::admin::{Trap, WriteFault};

use super::shell::{Failure, Shell};
use crate::error::CliError;
use crate::output::text::Shown;
use crate::repair::{self, Job};

/// How long `sync` waits for the nodes.
const SYNC_MAX: Duration = Duration::from_secs(60);

impl Shell {
    pub(super) async fn set_trap(&self, prefix: String, fault: WriteFault) -> Result<String, ClusterError> {
        let trap = Trap { prefix: prefix.into(), fault };
        self.cluster.set_trap(&trap).await?;
        let what = match fault {
            WriteFault::LoseAnswer => "is applied, and its outcome is unknown to its client",
            WriteFault::Hold => "waits for `release`; send that write from another terminal",
        };
        Ok(format!("the next write of a key that begins with {} {what}", Shown(&trap.prefix)))
    }

    pub(super) async fn wait_until_held(&self) -> Result<String, ClusterError> {
        self.cluster.wait_until_held().await.map(|()| "a write is held".to_owned())
    }

    pub(super) async fn release(&self) -> Result<String, ClusterError> {
        self.cluster.release().await.map(|()| "no write is held, and none will lose its answer".to_owned())
    }

    pub(super) async fn sync(&self) -> Result<String, Failure> {
        let faults = self.cluster.faults();
        let apart = self.mending(|node| node.life() != Life::Dead, |node| faults.cuts_off(node.id()));
        if !apart.is_empty() {
            return Err(Failure::Sync(format!("some nodes do not reach each other; first `{}`", apart.join("`, `"))));
        }
        let synced = async {
            let operator = Client::builder().seeds(&self.cluster.seeds()).operator().connect().await?;
            repair::until_done(Job::Sync, &operator, false).await.map(drop)
        };
        let synced = tokio::time::timeout(SYNC_MAX, synced).await;
        let synced = synced.map_err(|_elapsed| Failure::Sync(format!("the nodes are not done after {SYNC_MAX:?}")))?;
        synced.map_err(|error: CliError| Failure::Sync(error.to_string()))?;
        Ok("every running node has all acknowledged writes".to_owned())
    }
}
