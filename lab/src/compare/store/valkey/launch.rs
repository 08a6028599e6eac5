//! The configuration of servers and Sentinels that are started here. They know each other only by their proxies.

use std::io;

use super::Topology;
use crate::compare::store::local::{Launch, Place};
use crate::compare::store::request::Endpoint;

const SERVICE: &str = "compare";
/// The settings of each server. Each write is synced before it is acknowledged, as in Quorate and etcd.
const SERVER: &str = "appendonly yes\nappendfsync always\nsave \"\"\nrepl-diskless-sync-delay 0\n\
    repl-ping-replica-period 1\n";
/// The command that shortens Sentinel's timers. The default timers suit faults of minutes, and the faults of a
/// comparison last seconds.
pub(super) const SHORT_TIMERS: &str =
    "SENTINEL DEBUG INFO-PERIOD 500 PING-PERIOD 200 PUBLISH-PERIOD 250 TILT-PERIOD 1000";

/// Writes the configuration files. The first node begins as the primary.
pub(in crate::compare::store) fn launch(
    name: &str,
    mode: &str,
    places: &[Place],
) -> io::Result<(Topology, Vec<Launch>)> {
    let mut topology = Topology { service: SERVICE.to_owned(), ..Topology::default() };
    let (mut launches, primary) = (Vec::new(), places[0].proxies[0]);
    let command = |place: &Place, port: u16, settings: String| {
        let file = place.dir.join(format!("{port}.conf"));
        std::fs::write(&file, format!("bind 127.0.0.1\nport {port}\ndir {:?}\n{settings}", place.dir))?;
        io::Result::Ok(vec![format!("{name}-server"), file.display().to_string()])
    };
    for (at, place) in places.iter().enumerate() {
        let (port, proxy) = (place.ports[0], place.proxies[0]);
        let role = if at == 0 { String::new() } else { format!("replicaof 127.0.0.1 {primary}\n") };
        launches.push((at, command(place, port, format!("{SERVER}replica-announce-port {proxy}\n{role}"))?));
        topology.servers.push(Endpoint::local(port));
        topology.behind.insert(Endpoint::local(proxy).address, Endpoint::local(port));
    }
    for (at, place) in places.iter().enumerate().filter(|_| mode.starts_with("sentinel")) {
        let (port, proxy, quorum) = (place.ports[1], place.proxies[1], places.len() / 2 + 1);
        let settings = format!(
            "sentinel announce-port {proxy}\nsentinel monitor {SERVICE} 127.0.0.1 {primary} {quorum}\n\
             sentinel down-after-milliseconds {SERVICE} 1000\nsentinel failover-timeout {SERVICE} 1500\n"
        );
        launches.push((at, [command(place, port, settings)?, vec!["--sentinel".to_owned()]].concat()));
        topology.sentinels.push(Endpoint::local(port));
    }
    Ok((topology, launches))
}
