//! Sales reports: a lock lets one server at a time add up all orders, which are too many for a transaction.
//!
//! A server may stall, lose the lock, and go on as if it still held the lock. Its report would replace a newer one. So
//! the transaction carries the lock's fencing token, and the cluster refuses it once a later holder has written.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate_client::Lease;
use serde::{Deserialize, Serialize};

use crate::{Order, Shop, ShopError};

/// The key of the lock.
pub const REPORT_LOCK: &str = "lock:report";

/// For how long a server that has died blocks reports.
const LOCK_TTL: Duration = Duration::from_mins(1);
const LOCK_WAIT: Duration = Duration::from_secs(5);

/// The value of the keys `report:NUMBER` and `latest-report`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Counts from 1, without gaps.
    pub number: u64,
    /// For each product. No report shows less than the one before.
    pub sold: BTreeMap<String, u64>,
}

/// Makes the next report. If this handler fails or is cancelled, the dropped lease releases the lock.
pub(crate) async fn make(State(shop): State<Shop>) -> Result<Json<Report>, ShopError> {
    let lease = shop.kv.lock(REPORT_LOCK).ttl(LOCK_TTL).wait_at_most(LOCK_WAIT).await?;
    shop.report(&lease).await.map(Json)
}

impl Shop {
    /// Adds up the orders and stores the report, unless a later holder of the lock has stored one.
    pub async fn report(&self, lease: &Lease) -> Result<Report, ShopError> {
        let mut sold = BTreeMap::new();
        let mut orders = self.kv.clone().json::<Order>().scan(|all| all.prefix("order:"));
        while let Some((_key, order)) = orders.next().await.transpose()? {
            *sold.entry(order.product).or_default() += u64::from(order.quantity.get());
        }
        let fenced = self.kv.clone().fence(lease);
        let storing = fenced.transact(async |t| {
            let latest = t.json::<Report>("latest-report").await?;
            let report = Report { number: latest.map_or(1, |latest| latest.number + 1), sold: sold.clone() };
            t.put_json(format!("report:{}", report.number), &report).put_json("latest-report", &report);
            Ok(report)
        });
        storing.await
    }
}
