//! Joining: a new node asks any member of a running cluster to admit it, and starts with the layout in the reply.
//!
//! The node asks at every start with `--join`. An existing member gets the newest layout. A member that has lost its
//! data directory asks in the same way to be rebuilt, see [`crate::membership::bootstrap`].

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use quorate_config::Config;
use quorate_protocol::membership::layout::{Layout, LayoutChange, LayoutRefusal, MemberChange, RebuildRefusal};
use quorate_ring::NodeId;
use quorate_rpc::hello::{Class, DialError, Hello, HelloError, HelloRefusal, Welcomed, connect};
use quorate_rpc::kv::{LayoutRequest, NotChanged};
use quorate_rpc::link::calls_over;
use quorate_rpc::net::Network;
use quorate_rpc::proof::PeerKey;
use quorate_rpc::tarpc::client::RpcError;
use tokio::time::sleep;

use crate::net::links::context;

/// How long a member may take to greet, and how long all that keep the layout may take to agree.
const GREET_WITHIN: Duration = Duration::from_secs(5);
const AGREE_WITHIN: Duration = Duration::from_secs(20);

/// How often to retry if the layout has changed or the members did not agree, and the pause before each retry.
const TRIES: u32 = 20;
const PAUSE: Duration = Duration::from_millis(100);

/// A node could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No member answers at the address.
    #[error("no member answers at {address}{}", advice(.source))]
    Unreachable {
        /// The address that was tried.
        address: String,
        /// The cause.
        source: HelloError,
    },
    /// No connection to the address was made.
    #[error("no member answers at {address}")]
    NotConnected {
        /// The address that was tried.
        address: String,
        /// The cause.
        source: std::io::Error,
    },
    /// The call to the member failed, so it is unknown whether this node has joined.
    #[error("the member at {address} did not answer in time; whether this node was let in is not known: ask again")]
    Broken {
        /// The member's address.
        address: String,
        /// The cause.
        source: RpcError,
    },
    /// The reply lacks the proof that it comes from a member.
    #[error("whoever answers at {address} does not know this node's cluster.secret")]
    Unproven {
        /// The member's address.
        address: String,
    },
    /// The members did not admit this node.
    #[error("the cluster does not let this node in")]
    Refused(#[from] NotChanged),
    /// A rebuild would give up keys.
    #[error(
        "{node} had the only copy of some keys in: {buckets}. Mount its disk. If that is gone for good, `quorate node \
         recover --lost {node} --accept-data-loss` gives up just those keys, and {node} is rebuilt"
    )]
    OnlyCopies {
        /// This node.
        node: NodeId,
        /// The names of the buckets with keys of which this node had the only copy.
        buckets: String,
    },
    /// The node was rebuilt before, so its name belongs to a data directory of that generation.
    #[error("{node} is a member and was rebuilt before: start it with --auto, not with --init")]
    Rebuilt {
        /// This node.
        node: NodeId,
    },
}

impl JoinError {
    /// Whether a retry is useless until an operator changes this node's configuration.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::Refused(NotChanged::Refused(LayoutRefusal::Rebuild(refusal))) => {
                !matches!(refusal, RebuildRefusal::NoMajority { .. } | RebuildRefusal::NotFinalized { .. })
            }
            Self::Refused(NotChanged::Refused(_) | NotChanged::NotProven) | Self::Rebuilt { .. } => true,
            Self::Unreachable { source, .. } => {
                matches!(source, HelloError::Refused(HelloRefusal::OtherCluster { .. }))
            }
            Self::Refused(_)
            | Self::OnlyCopies { .. }
            | Self::NotConnected { .. }
            | Self::Broken { .. }
            | Self::Unproven { .. } => false,
        }
    }

    /// The message with its cause.
    pub(crate) fn in_full(&self) -> String {
        self.source().map_or_else(|| self.to_string(), |cause| format!("{self}: {cause}"))
    }
}

fn only_copies(layout: &Layout, node: NodeId) -> Option<JoinError> {
    let lost = layout.buckets().values().filter(|bucket| !layout.loss(bucket, &[node].into()).all.is_empty());
    let buckets = Vec::from_iter(lost.map(|bucket| bucket.name.as_str())).join(", ");
    (!buckets.is_empty()).then_some(JoinError::OnlyCopies { node, buckets })
}

/// Returns a hint at the likely mistake behind a failed handshake, or an empty string.
fn advice(failure: &HelloError) -> &'static str {
    if matches!(failure, HelloError::Io(_) | HelloError::NotOurProtocol) {
        " (no Quorate peer port answers there; use a member's `node.listen` port, not its HTTP or Redis port)"
    } else if matches!(failure, HelloError::Refused(HelloRefusal::Login(_))) {
        " (if this id was removed, an administrator must run `quorate node readmit` for it)"
    } else {
        ""
    }
}

/// The change by which the node of this configuration becomes a member.
///
/// # Panics
/// If the configuration does not name its own node. Every validated configuration names it.
#[must_use]
pub fn joining(config: &Config) -> LayoutChange {
    let me = config.cluster.node(config.node.id).expect("a configuration names its own node");
    let (address, zone) = (me.address.to_string(), me.zone.clone());
    LayoutChange::Member(MemberChange::Join { node: me.id, address, zone, weight: me.weight })
        .in_region(config.node.region)
}

/// Asks the member at `address` for the change that `request` makes of its layout. Returns the layout to begin with.
///
/// # Errors
/// A [`JoinError`] if the member cannot be reached, or does not make the change.
pub(crate) async fn ask(
    network: &dyn Network,
    config: &Config,
    address: &str,
    request: impl Fn(&Layout) -> Result<LayoutChange, JoinError>,
) -> Result<Arc<Layout>, JoinError> {
    let cluster = config.cluster.id.to_string();
    let hello = Hello::of_client(Some(&cluster), Class::Operator);
    let unreachable = |source| JoinError::Unreachable { address: address.to_owned(), source };
    let Welcomed { stream, version, .. } = match connect(network, address, &hello, GREET_WITHIN).await {
        Ok(welcomed) => welcomed,
        Err(DialError::Hello(error)) => return Err(unreachable(error)),
        Err(DialError::Connect(source)) => return Err(JoinError::NotConnected { address: address.to_owned(), source }),
        Err(DialError::TimedOut) => return Err(unreachable(std::io::Error::from(std::io::ErrorKind::TimedOut).into())),
    };
    let member = calls_over(stream);
    let broken = |source| JoinError::Broken { address: address.to_owned(), source };
    let key = config.cluster.secret.as_ref().map(|secret| PeerKey::new(&cluster, secret.expose()));
    let mut left = TRIES;
    loop {
        let known = member.layout(context(GREET_WITHIN)).await.map_err(broken)?.ok_or(NotChanged::NotProven)?;
        let change = request(&known)?;
        if change.since() > version {
            // The member's binary does not know the change. The member's layout refuses the change, and says why.
            return Err(known.changed(&change).err().map_or(NotChanged::Changed, NotChanged::from).into());
        }
        let request = LayoutRequest::new(change, known.epoch(), key.as_ref());
        match member.change_layout(context(AGREE_WITHIN), request).await.map_err(broken)? {
            Ok(reply) => {
                return reply.proven(key.as_ref()).ok_or_else(|| JoinError::Unproven { address: address.to_owned() });
            }
            Err(NotChanged::Changed | NotChanged::Disagreed { .. }) if left > 0 => left -= 1,
            Err(NotChanged::Refused(LayoutRefusal::Rebuild(refusal @ RebuildRefusal::NoMajority { node }))) => {
                return Err(only_copies(&known, node).unwrap_or(NotChanged::Refused(refusal.into()).into()));
            }
            Err(refusal) => return Err(refusal.into()),
        }
        sleep(PAUSE).await;
    }
}
