//! The client builder: the seed addresses and the settings of a new client.

#[cfg(feature = "tls")]
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_protocol::Level;
use quorate_protocol::admission::users::UserName;
use quorate_protocol::client::retry::AttemptOptions;
use quorate_protocol::membership::layout::Regions;
use quorate_ring::{Region, Zone};
use quorate_rpc::hello::{Class, Welcome};
use quorate_rpc::kv::{Local, Topology};
use quorate_rpc::login::Login;
use quorate_rpc::net::{Network, Tcp};
#[cfg(feature = "tls")]
use quorate_rpc::tls::{AUTHORITY_FILE, Files, Tls};
use tarpc::client::RpcError;
use tokio::time::timeout;

use crate::client::Client;
use crate::error::{ConnectError, FailedSeed, SeedError};
use crate::kv::resolver::Resolver;
use crate::net::conditions::{self, Limit};
use crate::net::link::Channel;
use crate::net::topology::{InvalidTopology, LinkSettings, Snapshot};
use crate::operation::Settings;
use crate::operation::clock::Clock;
use crate::operation::cluster_time::ClusterTime;

/// The extra time that a node may take to accept a connection when it has to check a password.
#[cfg(feature = "tls")]
const PASSWORD_TIME: Duration = Duration::from_secs(2);

/// Settings for a new client.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use quorate_client::{Client, Level};
///
/// let kv = Client::builder()
///     .seeds("10.0.0.1:7400,10.0.0.2:7400")
///     .cluster("shop")
///     .at_level(Level::One)
///     .deadline(Duration::from_millis(300))
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    seeds: Vec<String>,
    cluster: Option<String>,
    level: Option<Level>,
    resolver: Option<Resolver>,
    region: Option<Region>,
    zone: Option<Zone>,
    deadline: Limit,
    connect_timeout: Limit,
    attempts: AttemptOptions,
    hedging: Option<bool>,
    affinity: bool,
    network: Arc<dyn Network>,
    class: Class,
    #[cfg(feature = "tls")]
    authority: Option<PathBuf>,
    #[cfg(feature = "tls")]
    certificate: Option<PathBuf>,
    login: Option<Login>,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            seeds: Vec::new(),
            cluster: None,
            level: None,
            resolver: None,
            region: None,
            zone: None,
            deadline: Limit::DEADLINE,
            connect_timeout: Limit::Default(Duration::from_millis(500)),
            attempts: AttemptOptions::default(),
            hedging: None,
            affinity: false,
            network: Arc::new(Tcp),
            class: Class::Client,
            #[cfg(feature = "tls")]
            authority: None,
            #[cfg(feature = "tls")]
            certificate: None,
            login: None,
        }
    }
}

impl ClientBuilder {
    /// Adds addresses to begin with, `host:port`, separated by commas.
    #[must_use]
    pub fn seeds(mut self, seeds: &str) -> Self {
        self.seeds.extend(seeds.split(',').map(str::trim).filter(|seed| !seed.is_empty()).map(str::to_owned));
        self
    }

    /// The name the cluster must have. By default the first node that answers decides, and all others must agree.
    #[must_use]
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.cluster = Some(name.into());
        self
    }

    /// The level of operations that name none. By default each bucket's own.
    #[must_use]
    pub fn at_level(mut self, level: Level) -> Self {
        self.level = Some(level);
        self
    }

    /// Sets the resolver with which every read makes one value of siblings, unless the read's bucket has [another
    /// resolver](crate::Bucket::resolver).
    #[must_use]
    pub fn resolver(mut self, resolver: Resolver) -> Self {
        self.resolver = Some(resolver);
        self
    }

    /// Sets the region in which the client runs. The client asks the replicas in that region first, and
    /// [`Level::LocalQuorum`] refers to those replicas.
    #[must_use]
    pub fn region(mut self, region: Region) -> Self {
        self.region = Some(region);
        self
    }

    /// Sets the zone in which the client runs. The client asks a replica in that zone first, except at `linearizable`.
    /// So reads at `one` and `within:T` stay in the zone.
    #[must_use]
    pub fn zone(mut self, zone: Zone) -> Self {
        self.zone = Some(zone);
        self
    }

    /// The total deadline of operations that name none. At most [`crate::DEADLINE_MAX`]. The default is 2 s, or 16
    /// round trips between the nodes if that is longer.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Limit::Given(deadline);
        self
    }

    /// How long a node may take to accept a connection and introduce itself, 500 ms by default. Choose it above the
    /// slowest round trip times three, and below the silence after which a further coordinator is asked.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = Limit::Given(timeout);
        self
    }

    /// Speaks TLS, and trusts the nodes that this authority has issued certificates for: the cluster's `authority.pem`.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn authority(mut self, file: impl Into<PathBuf>) -> Self {
        self.authority = Some(file.into());
        self
    }

    /// Logs in with the key and the certificate in this file. It is read again when it changes. Unless an
    /// [authority](Self::authority) is named, `authority.pem` beside it is used.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn certificate(mut self, file: impl Into<PathBuf>) -> Self {
        self.certificate = Some(file.into());
        self
    }

    /// Logs in with a password. Needs an [authority](Self::authority), because the password is never sent in plain
    /// text.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn password(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some(Login::Secret { user: user.into(), secret: password.into() });
        self
    }

    /// Logs in with a token of `quorate user token`. Needs an [authority](Self::authority).
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn token(mut self, token: &str) -> Self {
        self.login = Some(Login::token(token));
        self
    }

    /// Sets how operations are retried.
    #[must_use]
    pub fn attempts(mut self, attempts: AttemptOptions) -> Self {
        self.attempts = attempts;
        self
    }

    /// Whether to ask a second node as soon as the first has stalled, usually after 20 ms. On by default, unless
    /// [`attempts`](Self::attempts) sets other times. At a weak level, a blind put sent twice may leave a sibling.
    #[must_use]
    pub fn hedging(mut self, is_on: bool) -> Self {
        self.hedging = Some(is_on);
        self
    }

    /// Sets whether reads stay with one coordinator for 10 ms at a time, for the keys of which that node is a replica.
    /// Affinity is faster for a program that reads one key after the other. By default each read picks a coordinator at
    /// random, which spreads a burst better.
    #[must_use]
    pub fn affinity(mut self, is_on: bool) -> Self {
        self.affinity = is_on;
        self
    }

    /// Where nodes are reached, by default over this machine's TCP. For simulations.
    #[must_use]
    pub fn network(mut self, network: Arc<dyn Network>) -> Self {
        self.network = network;
        self
    }

    /// Makes an operator client, which only asks nodes about their state, as with [`Client::status_of`] and
    /// [`Client::metrics_of`]. A node admits an operator client even when no connection slot is left for clients, and
    /// refuses all its other requests.
    #[must_use]
    pub fn operator(mut self) -> Self {
        self.class = Class::Operator;
        self
    }

    /// Asks all seeds at once and takes the first that returns the topology.
    ///
    /// # Errors
    /// [`ConnectError`] when no seed was given, a seed is not an address, or no seed is usable. The error names each
    /// seed with the reason.
    #[cfg_attr(not(feature = "tls"), expect(unused_mut, reason = "only TLS changes the settings"))]
    pub async fn connect(mut self) -> Result<Client, ConnectError> {
        if self.seeds.is_empty() {
            return Err(ConnectError::NoSeeds);
        }
        if let Some(text) = self.seeds.iter().find(|seed| !is_address(seed)) {
            return Err(ConnectError::InvalidSeed { text: text.clone() });
        }
        #[cfg(feature = "tls")]
        self.encrypt()?;
        let link_settings = self.link_settings(None);
        let mut asked: FuturesUnordered<_> = self.seeds.iter().map(|seed| self.ask(seed, &link_settings)).collect();
        let mut failed = Vec::new();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok((snapshot, user)) => {
                    let settings = (self.attempts, link_settings.clone());
                    return Ok(Client::new(snapshot, settings, user.as_ref(), self.settings()));
                }
                Err(seed) => failed.push(seed),
            }
        }
        failed.sort_by_key(|seed| self.seeds.iter().position(|address| *address == seed.address));
        match failed.iter().position(|seed| matches!(&seed.error, SeedError::Link(error) if error.is_refusal())) {
            Some(at) => Err(ConnectError::NotLetIn { seed: Box::new(failed.swap_remove(at)) }),
            None => Err(ConnectError::NoSeedAnswered { seeds: failed }),
        }
    }

    /// Puts TLS under all connections, if that is asked for.
    #[cfg(feature = "tls")]
    fn encrypt(&mut self) -> Result<(), ConnectError> {
        let beside = self.certificate.as_ref().map(|certificate| certificate.with_file_name(AUTHORITY_FILE));
        let Some(authority) = self.authority.clone().or(beside) else {
            return if self.login.is_some() { Err(ConnectError::NoAuthority) } else { Ok(()) };
        };
        let files = Files { authority, certificate: self.certificate.clone(), node: None };
        self.network = Arc::new(Tls::open(files, Arc::clone(&self.network)).map_err(Box::new)?);
        if self.login.is_some() {
            self.connect_timeout = self.connect_timeout.map(|it| it + PASSWORD_TIME);
        }
        Ok(())
    }

    /// Builds a client inside the process of a node. That node coordinates all the client's operations, except those
    /// that name another node. Other nodes give the client the same rights as the local node does.
    ///
    /// # Errors
    /// The node tells an impossible topology.
    pub fn inside(mut self, node: Arc<dyn Local>) -> Result<Client, InvalidTopology> {
        let principal = node.principal();
        self.login = Some(Login::For(principal.clone()));
        let (topology, settings) = ((node.topology(), node.regions()), self.link_settings(Some(node)));
        let snapshot = Snapshot::new(topology, &settings, None)?;
        Ok(Client::new(snapshot, (self.attempts, settings), principal.user_name(), self.settings()))
    }

    fn settings(&self) -> Settings {
        let mut settings = Settings::new(self.deadline);
        self.level.into_iter().for_each(|level| settings.set_level(level));
        settings.resolver.clone_from(&self.resolver);
        settings
    }

    fn link_settings(&self, local: Option<Arc<dyn Local>>) -> LinkSettings {
        let (network, clock) = (Arc::clone(&self.network), Clock::start());
        let times = |options: AttemptOptions| (options.silence_micros, options.begin_micros);
        LinkSettings {
            hedges: self.hedging.unwrap_or(times(self.attempts) == times(AttemptOptions::default())),
            affinity: self.affinity.then(rand::random),
            class: self.class,
            login: self.login.clone(),
            network,
            connect_timeout: self.connect_timeout,
            conditions: Arc::default(),
            clock,
            time: Arc::new(ClusterTime::new(clock)),
            local,
            region: self.region,
            zone: self.zone.clone(),
        }
    }

    async fn ask(&self, address: &str, settings: &LinkSettings) -> Result<(Snapshot, Option<UserName>), FailedSeed> {
        let failed = |error| FailedSeed { address: address.to_owned(), error };
        let (channel, Welcome { node, user, .. }, topology) = self.learn(address, settings).await.map_err(failed)?;
        let snapshot = Snapshot::new(topology, settings, None).map_err(|error| failed(error.into()))?;
        if let Some(link) = snapshot.links.get(&node) {
            link.adopt(channel);
        }
        Ok((snapshot, user))
    }

    async fn learn(
        &self,
        address: &str,
        settings: &LinkSettings,
    ) -> Result<(Channel, Welcome, (Topology, Regions)), SeedError> {
        let (channel, welcome) = Channel::open(address, self.cluster.as_deref(), settings).await?;
        let within = settings.time_for(self.connect_timeout);
        let (topology, (), report) = tokio::join!(
            timeout(within, Box::pin(channel.topology(within))),
            Box::pin(settings.time.ask(&channel, within)),
            Box::pin(conditions::ask(&channel, within))
        );
        report.inspect(|report| settings.conditions.note(report));
        match topology {
            Ok(Ok((topology, _))) if topology.cluster != welcome.cluster => {
                Err(InvalidTopology::OtherCluster { expected: welcome.cluster, found: topology.cluster }.into())
            }
            Ok(Ok(topology)) => Ok((channel, welcome, topology)),
            Err(_) | Ok(Err(RpcError::DeadlineExceeded)) => Err(SeedError::Silent { after: within }),
            Ok(Err(RpcError::Shutdown | RpcError::Send(_) | RpcError::Channel(_) | RpcError::Server(_))) => {
                Err(SeedError::Broken)
            }
        }
    }
}

/// Whether the text is a host and a port; the host may be a name or an IPv6 address in brackets.
fn is_address(text: &str) -> bool {
    text.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn seeds_that_are_no_addresses_are_refused_before_anything_is_sent() {
        assert!(matches!(Client::connect(" , ").await, Err(ConnectError::NoSeeds)));
        for text in ["localhost", "localhost:", ":7400", "localhost:70000", "localhost:x", "http://localhost:7400"] {
            let refused = Client::connect(text).await.expect_err("refused");
            assert!(matches!(&refused, ConnectError::InvalidSeed { text: found } if found == text), "{refused}");
        }
        assert!(is_address("[::1]:7400") && is_address("node-1.example:7400"));
    }
}
