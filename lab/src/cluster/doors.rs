//! Where the nodes of a local cluster listen for Redis clients and HTTP.

use std::io;

use serde::Serialize;

use super::ports::{Ports, Reservation};

/// The text with which the gateways' settings begin in a configuration file. Nothing else follows those settings.
const HEADING: &str = "\n[redis]\n";

/// The ports of one node's doors, on loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Doors {
    /// The port for Redis clients that names no level: `linearizable`, unless the bucket's level is below `quorum`.
    pub redis: u16,
    /// The port for Redis clients, at `one`.
    pub redis_one: u16,
    /// The port for Redis clients, at `linearizable` in every bucket.
    pub redis_linearizable: u16,
    /// The port for HTTP and the console.
    pub http: u16,
}

impl Doors {
    /// Reserves the ports that lie `offset` above the well-known ones, if those ports are free; otherwise any free
    /// ports.
    pub(super) fn take(offset: Option<u16>, reserved: &mut Reservation) -> io::Result<Self> {
        let mut take = |base: u16| {
            let wish = offset.map_or(Ports::Free, |offset| Ports::PreferredBase(base + offset));
            let taken = Reservation::take(wish, 1)?;
            let port = taken.ports()[0];
            reserved.add(taken);
            io::Result::Ok(port)
        };
        Ok(Self { redis: take(6379)?, redis_one: take(6479)?, redis_linearizable: take(6579)?, http: take(8400)? })
    }

    pub(super) fn addresses(self) -> [String; 4] {
        [self.redis, self.redis_one, self.redis_linearizable, self.http].map(|port| format!("127.0.0.1:{port}"))
    }

    /// Returns the text of a configuration file with these gateway ports in place of its earlier ones.
    pub(super) fn written_into(self, config: &str) -> String {
        let [redis, one, linearizable, http] = self.addresses();
        let rest = config.split_once(HEADING).map_or(config, |(rest, _)| rest);
        format!(
            "{rest}{HEADING}address = \"{redis}\"\nlisteners = [\"one={one}\", \"linearizable={linearizable}\"]\n\n\
             [http]\naddress = \"{http}\"\n"
        )
    }
}
