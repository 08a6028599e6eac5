//! The prompt's commands on regions: moving the client, and faults of a whole region.

use std::time::Duration;

use quorate_client::{ClientBuilder, Receipt};
use quorate_lab::cluster::{ClusterError, Life, RegionSpec};
use quorate_ring::{NodeId, Region};

use super::answer::list;
use super::shell::{Failure, Shell};

impl Shell {
    /// Moves the client, if a region is given, and says where it is. Locks and watches stay where they began.
    pub(super) async fn move_client(&mut self, to: Option<Region>) -> Result<String, Failure> {
        if to.is_some() {
            let client = self.timeout.into_iter().fold(self.cluster.client_in(to), ClientBuilder::deadline);
            self.client = client.connect().await.map_err(|error| Failure::NotMoved(Box::new(error)))?;
            self.region = to;
        }
        let Some(here) = self.region else {
            return Ok("this cluster has no regions; `quorate demo --regions eu,us,ap` starts one that has".to_owned());
        };
        let regions = self.cluster.regions();
        let others = regions.names().filter(|there| *there != here).map(|there| {
            let is_cut = regions.members(there).all(|node| self.cluster.faults().parts(here, node));
            let way =
                if is_cut { "out of reach".to_owned() } else { format!("{:?} away", regions.round_trip(here, there)) };
            format!("\n  {there}, with {}, is {way}", list(&self.members(there)))
        });
        Ok(format!("the client is in {here}, with {}{}", list(&self.members(here)), others.collect::<String>()))
    }

    pub(super) async fn cut_off(&mut self, region: Region) -> Result<String, ClusterError> {
        self.cluster.cut_off(region).await?;
        Ok(format!("{region} is cut off with its clients, and all nodes have noticed\n  `heal` mends it"))
    }

    pub(super) async fn kill_region(&mut self, region: Region) -> Result<String, ClusterError> {
        let members = self.members(region);
        for id in &members {
            if self.life(*id)? != Life::Dead {
                self.cluster.kill(*id)?;
            }
        }
        for id in &members {
            self.cluster.wait_until_noticed_dead(*id).await?;
        }
        Ok(format!("{region} is dead: {}\n  `restart {region}` brings it back on its own data", list(&members)))
    }

    /// Restarts the nodes of a region. Starts all of them before waiting for any, because a node may need the others in
    /// order to serve.
    pub(super) async fn restart_region(&mut self, region: Region) -> Result<String, ClusterError> {
        let members = self.members(region);
        for id in &members {
            if self.life(*id)? != Life::Dead {
                self.cluster.terminate(*id).await?;
                self.cluster.wait_until_noticed_dead(*id).await?;
            }
        }
        members.iter().try_for_each(|id| self.cluster.start_again(*id))?;
        self.cluster.wait_until_all_answer().await?;
        self.cluster.wait_until_connected().await?;
        Ok(format!("{region} is back: {}", list(&members)))
    }

    pub(super) async fn set_round_trip(&mut self, pair: &str, round_trip: Duration) -> Result<String, ClusterError> {
        self.cluster.set_round_trip(pair, round_trip).await?;
        Ok(format!("round trips: {}\n  `heal` leaves them so", round_trips(self.cluster.regions())))
    }

    /// Returns a line about the client's trip to a coordinator in another region. The times of a receipt do not include
    /// that trip.
    pub(super) fn detour(&self, receipt: &Receipt) -> String {
        let (regions, node) = (self.cluster.regions(), receipt.coordinator);
        let far = self.region.zip(regions.of(node)).filter(|(here, there)| here != there);
        far.map_or_else(String::new, |(here, there)| {
            format!(
                "\n  plus {:?} from the client in {here} to {node} in {there} and back",
                regions.round_trip(here, there)
            )
        })
    }

    pub(super) fn is_dead(&self, region: Region) -> bool {
        self.members(region).into_iter().all(|id| matches!(self.life(id), Ok(Life::Dead)))
    }

    fn members(&self, region: Region) -> Vec<NodeId> {
        self.cluster.regions().members(region).collect()
    }
}

/// `eu-us 40ms, eu-ap 120ms, us-ap 80ms`
pub(super) fn round_trips(regions: &RegionSpec) -> String {
    let pairs = Vec::from_iter(regions.round_trips().map(|([a, b], time)| format!("{a}-{b} {time:?}")));
    if pairs.is_empty() { "none".to_owned() } else { pairs.join(", ") }
}
