//! Databases: the buckets that `SELECT` chooses, and the changes of the layout that a gateway makes for its clients.

use std::time::Duration;

use quorate_client::BucketProperties;
use quorate_protocol::BucketName;
use quorate_protocol::admission::users::Right;
use quorate_protocol::membership::layout::{BucketSpec, Layout, LayoutChange};
use quorate_rpc::kv::NotChanged;
use quorate_server::LocalNode;
use tokio::time::{Instant, sleep};

use super::Gateway;
use super::caller::Caller;
use super::workspace::Workspace;
use crate::failure::Kind::Unavailable;
use crate::redis::resp::Error;

/// The time-out of a layout change, which competes with the changes of other nodes, and with the steps of rebalancing.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const CHANGE_PAUSE: Duration = Duration::from_millis(200);

impl Caller {
    /// The database of this number. If its bucket is `redis-` with the number, a user who may write there creates it.
    pub(crate) async fn open(&self, number: &[u8]) -> Result<usize, Error> {
        let db = self.gateway.database(number)?;
        let name = &self.gateway.buckets()[db];
        if name.as_str() == format!("redis-{db}") && self.may(Right::Write, db, b"").is_ok() {
            let like_first = |first: BucketSpec| BucketSpec {
                properties: BucketProperties { id: name.id(), name: name.clone(), ..first.properties },
                ..first
            };
            self.gateway.create_bucket(&self.node(), name, like_first).await?;
        }
        Ok(db)
    }
}

impl Workspace {
    /// See [`Caller::open`].
    pub(crate) fn open(&mut self, number: &[u8]) -> Result<usize, Error> {
        let caller = self.caller()?;
        caller.gateway.database(number)?;
        // Abort on failure: otherwise the later commands would go to the wrong database.
        self.wait(caller.open(number))?.map_err(|error| self.abort(error))
    }
}

impl Gateway {
    /// Returns the databases whose buckets exist.
    pub(crate) fn databases(&self) -> Vec<usize> {
        (0..self.buckets().len()).filter(|db| self.property(self.bucket_name(*db), |_| ()).is_some()).collect()
    }

    /// Creates a bucket unless it exists. `settings` derives the bucket's settings from those of database 0.
    pub(crate) async fn create_bucket(
        &self,
        node: &LocalNode,
        name: &BucketName,
        settings: impl Fn(BucketSpec) -> BucketSpec,
    ) -> Result<(), Error> {
        let creation = |layout: &Layout| {
            let spec = |name| self.property(name, |bucket| layout.regions().spec(bucket));
            let first = || spec(self.bucket_name(0)).or_else(|| spec(BucketName::DEFAULT)).expect("that always exists");
            spec(name.as_str()).is_none().then(|| settings(first()).change(layout, true))
        };
        self.change_layout(node, creation).await.map_err(|why| match why {
            NotChanged::Refused(why) => format!("the bucket {name} cannot be created: {why}").into(),
            _ => Error::Gateway(
                Unavailable,
                format!("the nodes did not agree in time to create the bucket {name}; not applied").into(),
            ),
        })
    }

    /// Makes a change as long as one is `wanted`. The audit log names whom `node` serves.
    pub(crate) async fn change_layout(
        &self,
        node: &LocalNode,
        wanted: impl Fn(&Layout) -> Option<LayoutChange>,
    ) -> Result<(), NotChanged> {
        let (begun, wanted) = (Instant::now(), || wanted(&self.node.layout()));
        while wanted().is_some() {
            let _alone = self.changing_layout.lock().await;
            let Some(change) = wanted() else { break };
            if begun.elapsed() > CHANGE_TIMEOUT {
                return Err(NotChanged::Disagreed { why: "no majority has answered in time".to_owned() });
            }
            match node.change_layout(change).await {
                Ok(_) => break,
                Err(refused @ NotChanged::Refused(_)) if wanted().is_some() => return Err(refused),
                Err(_) => sleep(CHANGE_PAUSE.mul_f64(rand::random())).await,
            }
        }
        Ok(())
    }
}
