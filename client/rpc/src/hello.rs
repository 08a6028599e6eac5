//! Connection handshake, called the *hello*: the caller says who it is, which cluster it means, and what the connection
//! is for.
//!
//! **Rules.**
//! - *The caller* sends magic, version and a [`Hello`], then waits for the [`HelloReply`].
//! - *The listener* reads them within a time-out. If the magic is wrong, it closes the connection. If the cluster or
//!   the membership differs, it says which, and closes. Otherwise it welcomes a client, or challenges a node.
//! - *The version* is negotiated. The caller offers its newest version. A listener that speaks that version answers in
//!   it; any other listener refuses in its own newest version. The caller then dials again with the listener's version,
//!   if it may speak that version ([`negotiate`]).
//! - *Between nodes* an identity check follows. An *incarnation* is one run of a node's process. Each node names the
//!   incarnation of the other that it remembers, and is told what became of that incarnation. So each can tell whether
//!   the other still has the same data directory ([`quorate_protocol::membership::incarnation`]).
//! - *In a cluster with a secret* each side proves that it knows the secret, with a [`Proof`] over the version and all
//!   that both sides have said. Without that proof, nothing that a node says is believed.
//!
//! ```text
//! node                             node
//!   | Hello ------------------------> |   who calls whom; your incarnation that I remember
//!   | <------------------- Challenge  |   your incarnation that I remember
//!   | Response, Proof --------------> |   my incarnation, and what became of the one you remember
//!   | <--------------- Verdict, Proof |   the same of mine; or that I do not accept you
//! ```
//!
//! Magic, version and length have a fixed layout, so that even versions which share nothing else can refuse each other.

mod dial;
pub mod waiting;

use std::io;

use quorate_protocol::ProtocolVersion;
use quorate_protocol::admission::users::UserName;
use quorate_protocol::membership::bootstrap::Presence;
use quorate_protocol::membership::handshake::Unwelcome;
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Since};
use quorate_ring::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub use self::dial::{DialError, Welcomed, connect, negotiate};
use crate::codec;
use crate::login::{Login, LoginRefusal};
use crate::proof::{PeerKey, Proof, Side};
use crate::tls_trouble::{HANDSHAKE, HANDSHAKE_FAILURE, TlsTrouble};

/// The first bytes of every connection, in both directions.
pub const MAGIC: [u8; 4] = *b"QRTE";

/// The newest version that this binary speaks.
pub const PROTOCOL_VERSION: u16 = ProtocolVersion::NEWEST.0;

/// The version that 0.1.3 names in a hello of [`Class::Discovery`]. The messages are those of version 21.
const DISCOVERY_OF_LAST_RELEASE: ProtocolVersion = ProtocolVersion(19);

/// Longest hello in bytes; a hello is a few names and numbers.
const HELLO_BYTES_MAX: u16 = 4096;

/// The error for an answer of the wrong kind, or an answer without its proof.
const UNPROVEN: HelloError = HelloError::Refused(HelloRefusal::Unproven);

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Class {
    /// Operations of a client.
    Client,
    /// Requests between replicas.
    Peer,
    /// Hints and transfers between replicas, kept apart so that they delay nobody.
    Bulk,
    /// Fault injection.
    Admin,
    /// Status and metrics. Accepted even when the limit for clients is reached.
    Operator,
    /// A node with an empty data directory asks whether there is a cluster.
    Discovery,
    /// An operator calls a node that waits with an empty data directory, see [`waiting`]. Since version 22.
    Waiting,
}

/// A node that calls another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Caller {
    /// The node that calls.
    pub node: NodeId,
    /// The node that the caller means to reach. Any other node that answers is refused, and cannot reuse these messages
    /// elsewhere.
    pub to: NodeId,
    /// The last incarnation of the other node that the caller accepted.
    pub remembers: Option<IncarnationId>,
}

/// The caller's introduction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hello {
    /// The cluster that the caller means to reach. A client that only knows addresses leaves the cluster out.
    pub cluster: Option<String>,
    /// The purpose of the connection.
    pub class: Class,
    /// The calling node; absent for clients.
    pub from: Option<Caller>,
    /// The number that all layouts of the caller's cluster have in common; zero for clients. Nodes of different
    /// clusters must not talk.
    pub topology: u64,
    /// The client's login, if no certificate identifies the client.
    pub login: Option<Login>,
}

impl Hello {
    /// Builds the hello of a caller that is not a node, and has a certificate or needs none.
    #[must_use]
    pub fn of_client(cluster: Option<&str>, class: Class) -> Self {
        Self { cluster: cluster.map(str::to_owned), class, from: None, topology: 0, login: None }
    }
}

/// The listener's first answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HelloReply {
    /// The answer to a client: the connection is accepted.
    Welcome(Welcome),
    /// The connection is about to be closed. Nobody has proven anything yet.
    Refused(HelloRefusal),
    /// The answer to a node: the caller must now identify itself.
    Challenge(Challenge),
    /// The answer to [`Class::Discovery`], and a member's to [`Class::Waiting`]. The connection is about to be closed.
    Presence(Presence),
}

/// The listener's description of itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Welcome {
    /// The listener's cluster.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// The reading of the listener's monotonic clock, in microseconds, for a
    /// [`RemoteClock`](quorate_protocol::membership::remote_clock::RemoteClock).
    pub tick: u64,
    /// The user who has logged in.
    pub user: Option<UserName>,
}

/// A number that is used once, so that no proof is valid twice.
pub type Once = [u8; 16];

/// The listener's challenge to a node that calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Challenge {
    /// A nonce, drawn for this connection.
    pub once: Once,
    /// The last incarnation of the caller that the listener accepted.
    pub remembers: Option<IncarnationId>,
}

/// A node's current incarnation, and the fate of the incarnation that the other side remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Standing {
    /// The run that is under way.
    pub run: IncarnationId,
    /// The fate of the remembered incarnation, according to the node's data directory. Any value if no incarnation is
    /// remembered.
    pub since: Since,
    /// The position of the node's data directory, as of its last sync.
    pub position: Position,
}

/// The caller's answer to a challenge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Response {
    /// A nonce, drawn for this connection.
    pub once: Once,
    /// The incarnation of the caller.
    pub standing: Standing,
    /// The proof that the caller sent these fields, if the caller knows a secret.
    pub proof: Option<Proof>,
}

/// A node that has accepted another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Host {
    /// The incarnation of the listener.
    pub standing: Standing,
    /// The reading of the listener's monotonic clock, in microseconds.
    pub tick: u64,
    /// Whether the listener has durably stored the caller's incarnation. A node whose disk is full cannot.
    pub remembers: bool,
}

/// The listener's final answer to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeWelcome {
    /// Go ahead; or the connection is about to be closed.
    pub answer: Result<Host, HelloRefusal>,
    /// The proof that the listener sent these fields, if the listener knows a secret.
    pub proof: Option<Proof>,
}

/// Why a connection is refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum HelloRefusal {
    /// The listener speaks another version of the protocol.
    #[error("it speaks protocol version {theirs}, this side {PROTOCOL_VERSION}; upgrade the older of the two")]
    Version {
        /// The listener's version.
        theirs: u16,
    },
    /// The listener belongs to another cluster.
    #[error("it belongs to cluster {theirs:?}")]
    OtherCluster {
        /// The listener's cluster.
        theirs: String,
    },
    /// The two sides are of clusters that were founded differently.
    #[error(
        "it was founded with other members, regions, partitions or buckets; give new nodes the same [cluster] and \
         [[bucket]] sections, and an empty data directory: the present one keeps the old sections"
    )]
    OtherTopology,
    /// The caller is no member of the listener's cluster.
    #[error("it does not know node {node}; if it was away while members changed, start it with --join")]
    UnknownNode {
        /// The caller.
        node: NodeId,
    },
    /// The caller means to reach another node.
    #[error("{node} answers at this address; correct the addresses in [[cluster.node]]")]
    OtherNode {
        /// The listener.
        node: NodeId,
    },
    /// A node's data directory lacks data that the node has reported to the other side.
    #[error(
        "{node} came back without data that it had: its data directory is new, an old copy, or in use twice; stop it, \
         its peers serve on without it"
    )]
    Copied {
        /// The node that owns the directory.
        node: NodeId,
    },
    /// The class of connection is not served here.
    #[error("it serves no fault injection; start it with --enable-faults")]
    FaultsDisabled,
    /// A peer connection without an identity, or a client connection with one.
    #[error("the hello does not fit its class of connection")]
    Malformed,
    /// The node has reached its limit of client connections, and all those connections are busy.
    #[error(
        "it has reached its connection limit, and no connection is idle; try another node, let clients share \
         connections, or raise node.connections_max"
    )]
    TooManyConnections,
    /// One of the two nodes does not prove that it knows the cluster's secret.
    #[error("the two sides do not know the same cluster.secret; give all nodes the same")]
    Unproven,
    /// One of the two nodes could not store the other's incarnation durably, and trusts no peer that it may forget; or
    /// that node has just accepted another process of the other node. A later attempt may succeed.
    #[error("the identity check between the two nodes failed; trying again")]
    NotRemembered,
    /// The caller is a former member.
    #[error(
        "{node} is no member any more: it was removed, or given up as lost. Stop it; to use its machine again, join \
         with --auto and an empty data directory"
    )]
    FormerMember {
        /// The caller.
        node: NodeId,
    },
    /// The caller has not proven its identity.
    #[error(transparent)]
    Login(LoginRefusal),
}

impl HelloRefusal {
    /// Returns the refusal that is sent to an unwelcome node.
    #[must_use]
    pub fn of(node: NodeId, why: Unwelcome) -> Self {
        match why {
            Unwelcome::OtherCluster => Self::OtherTopology,
            Unwelcome::Unknown => Self::UnknownNode { node },
            Unwelcome::Former => Self::FormerMember { node },
            Unwelcome::Copied => Self::Copied { node },
            Unwelcome::NotRemembered => Self::NotRemembered,
        }
    }
}

/// A connection could not be begun.
#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    /// The socket failed or closed.
    #[error("the connection broke during the hello")]
    Io(#[source] io::Error),
    /// The connection cannot be encrypted.
    #[error(transparent)]
    Tls(TlsTrouble),
    /// The other side does not speak this protocol at all.
    #[error("the other side does not speak the quorate protocol")]
    NotOurProtocol,
    /// The other side has begun a TLS handshake.
    #[error("the other side speaks TLS, and this side has no `tls.directory`")]
    SpeaksTls,
    /// The other side speaks another version.
    #[error(
        "the other side speaks protocol version {theirs}, this side {PROTOCOL_VERSION}; a release works only with the \
         one before it, so upgrade the older of the two"
    )]
    OtherVersion {
        /// The other side's protocol version.
        theirs: u16,
    },
    /// The hello did not decode.
    #[error("the hello is damaged")]
    Damaged(#[from] codec::CodecError),
    /// The hello is longer than any real one.
    #[error("the hello has {bytes} bytes, more than {HELLO_BYTES_MAX}")]
    TooLong {
        /// The length of the message, in bytes.
        bytes: u16,
    },
    /// The other side refused.
    #[error("the node refused the connection: {0}")]
    Refused(HelloRefusal),
}

impl From<io::Error> for HelloError {
    fn from(error: io::Error) -> Self {
        TlsTrouble::of(&error).map_or(Self::Io(error), Self::Tls)
    }
}

impl From<LoginRefusal> for HelloError {
    fn from(refusal: LoginRefusal) -> Self {
        Self::Refused(HelloRefusal::Login(refusal))
    }
}

/// Introduces a caller that is no node in the newest version, and waits for the welcome.
///
/// # Errors
/// [`HelloError`] when the other side is not ours, refuses, or breaks off. Bounded only by the caller's own time-out.
pub async fn introduce<S>(stream: &mut S, hello: &Hello) -> Result<Welcome, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    introduce_in(stream, ProtocolVersion::NEWEST, hello).await
}

/// Sends a hello in the protocol version `version`, and returns the listener's welcome.
///
/// # Errors
/// The hello fails, for the same reasons as in `introduce`.
pub async fn introduce_in<S>(stream: &mut S, version: ProtocolVersion, hello: &Hello) -> Result<Welcome, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    match ask(stream, version, hello).await? {
        HelloReply::Welcome(welcome) => Ok(welcome),
        _ => Err(UNPROVEN),
    }
}

/// Asks a node whether it has a cluster, with a hello of [`Class::Discovery`].
///
/// # Errors
/// The hello fails, for the same reasons as in [`introduce`].
pub async fn discover<S>(stream: &mut S, hello: &Hello) -> Result<Presence, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    match ask(stream, ProtocolVersion::OLDEST, hello).await? {
        HelloReply::Presence(presence) => Ok(presence),
        _ => Err(UNPROVEN),
    }
}

/// Sends a hello, and waits for a reply that is no refusal.
async fn ask<S>(stream: &mut S, version: ProtocolVersion, hello: &Hello) -> Result<HelloReply, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    send(stream, version, hello).await?;
    match receive(stream, version).await? {
        HelloReply::Refused(refusal) => Err(HelloError::Refused(refusal)),
        reply => Ok(reply),
    }
}

/// A node's credentials in a hello.
pub struct Speaker<'a> {
    /// The key of the cluster's secret, if it has one.
    pub key: Option<&'a PeerKey>,
    /// A nonce, drawn for this connection alone.
    pub once: Once,
    /// The version of this connection.
    pub version: ProtocolVersion,
}

impl Speaker<'_> {
    fn prove(&self, side: Side, said: &impl Serialize) -> Option<Proof> {
        self.key.map(|key| key.prove(side, &self.covering(said)))
    }

    /// Returns the data that a proof covers.
    fn covering<T: Serialize>(&self, said: T) -> impl Serialize {
        (MAGIC, self.version, said)
    }

    /// Checks the other side's proof of its message, if there is a secret.
    fn believes(&self, proof: Option<Proof>, side: Side, said: &impl Serialize) -> Result<(), HelloError> {
        let is_proven = |key: &PeerKey| proof.is_some_and(|proof| key.accepts(proof, side, &self.covering(said)));
        if self.key.is_none_or(is_proven) { Ok(()) } else { Err(UNPROVEN) }
    }
}

/// Why a node was not welcomed by another one.
#[derive(Debug, thiserror::Error)]
pub enum NotWelcome {
    /// Some trouble, or a refusal by a listener that has proven nothing. This error says nothing about this node.
    #[error(transparent)]
    Trouble(#[from] HelloError),
    /// The other node refuses this node, and has proved its identity if there is a secret.
    #[error(transparent)]
    Refused(HelloRefusal),
}

/// Introduces this node to another node. `standing` says what became of the incarnation of this node that the other
/// node remembers.
///
/// # Errors
/// [`NotWelcome`] when the other side is not ours, refuses, breaks off, or gives no valid proof.
pub async fn introduce_node<S>(
    stream: &mut S,
    hello: &Hello,
    speaker: &Speaker<'_>,
    standing: impl FnOnce(Option<IncarnationId>) -> Standing,
) -> Result<Host, NotWelcome>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    let version = speaker.version;
    let HelloReply::Challenge(challenge) = ask(stream, version, hello).await? else { return Err(UNPROVEN.into()) };
    let (once, standing) = (speaker.once, standing(challenge.remembers));
    let said = (hello, challenge, once, standing);
    send(stream, version, &Response { once, standing, proof: speaker.prove(Side::Caller, &said) }).await?;
    let NodeWelcome { answer, proof } = receive(stream, version).await?;
    speaker.believes(proof, Side::Listener, &(said, &answer))?;
    answer.map_err(NotWelcome::Refused)
}

/// Challenges a calling node, and returns which process the caller is, with a proof if there is a secret. The caller's
/// [`Response`] has not been answered yet: [`answer_node`] does that.
///
/// # Errors
/// [`HelloError`] when the caller breaks off; `Refused` when the caller gives no valid proof.
pub async fn challenge_node<S>(
    stream: &mut S,
    hello: &Hello,
    speaker: &Speaker<'_>,
    remembers: Option<IncarnationId>,
) -> Result<Said, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    let challenge = Challenge { once: speaker.once, remembers };
    send(stream, speaker.version, &HelloReply::Challenge(challenge)).await?;
    let Response { once, standing, proof } = receive(stream, speaker.version).await?;
    let said = Said { challenge, once, standing };
    match speaker.believes(proof, Side::Caller, &said.with(hello)) {
        Ok(()) => Ok(said),
        Err(error) => {
            answer_node(stream, hello, speaker, &said, Err(HelloRefusal::Unproven)).await?;
            Err(error)
        }
    }
}

/// The data that both sides have exchanged between the hello and the verdict.
#[derive(Clone, Copy, Debug)]
pub struct Said {
    challenge: Challenge,
    once: Once,
    /// The incarnation of the caller.
    pub standing: Standing,
}

impl Said {
    fn with<'a>(&self, hello: &'a Hello) -> (&'a Hello, Challenge, Once, Standing) {
        (hello, self.challenge, self.once, self.standing)
    }
}

/// Sends the verdict to a node that has responded.
///
/// # Errors
/// When the socket fails.
pub async fn answer_node<S: AsyncWriteExt + Unpin>(
    stream: &mut S,
    hello: &Hello,
    speaker: &Speaker<'_>,
    said: &Said,
    answer: Result<Host, HelloRefusal>,
) -> Result<(), HelloError> {
    let proof = speaker.prove(Side::Listener, &(said.with(hello), &answer));
    send(stream, speaker.version, &NodeWelcome { answer, proof }).await
}

/// Reads the caller's hello and its protocol version. When this binary does not speak that version, or the caller
/// speaks TLS, the refusal has already been sent.
///
/// # Errors
/// [`HelloError`] when the bytes are no hello of a known version.
pub async fn receive_hello<S>(stream: &mut S) -> Result<(Hello, ProtocolVersion), HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    let may_be_known = |version: ProtocolVersion| version.is_known() || version == DISCOVERY_OF_LAST_RELEASE;
    let received = receive_any(stream, may_be_known).await.and_then(|(hello, version): (Hello, _)| {
        let is_known = version.is_known() || hello.class == Class::Discovery;
        is_known.then_some((hello, version)).ok_or(HelloError::OtherVersion { theirs: version.0 })
    });
    if matches!(received, Err(HelloError::OtherVersion { .. })) {
        let refusal = HelloRefusal::Version { theirs: PROTOCOL_VERSION };
        answer(stream, ProtocolVersion::NEWEST, &HelloReply::Refused(refusal)).await?;
    } else if matches!(received, Err(HelloError::SpeaksTls)) {
        stream.write_all(&HANDSHAKE_FAILURE).await?;
        stream.flush().await?;
    }
    received
}

/// Answers a hello, in its version.
///
/// # Errors
/// When the socket fails.
pub async fn answer<S: AsyncWriteExt + Unpin>(
    stream: &mut S,
    version: ProtocolVersion,
    reply: &HelloReply,
) -> Result<(), HelloError> {
    send(stream, version, reply).await
}

async fn send<S: AsyncWriteExt + Unpin>(
    stream: &mut S,
    version: ProtocolVersion,
    message: &impl Serialize,
) -> Result<(), HelloError> {
    let payload = postcard::to_vec(message).map_err(codec::CodecError::Encode)?;
    let length = u16::try_from(payload.len()).ok().filter(|bytes| *bytes <= HELLO_BYTES_MAX);
    let length = length.ok_or(HelloError::TooLong { bytes: u16::MAX })?;
    let mut frame = Vec::with_capacity(8 + payload.len());
    frame.extend(MAGIC);
    frame.extend(version.0.to_be_bytes());
    frame.extend(length.to_be_bytes());
    frame.extend(payload);
    stream.write_all(&frame).await?;
    stream.flush().await?;
    Ok(())
}

async fn receive<S: AsyncReadExt + Unpin, T: DeserializeOwned>(
    stream: &mut S,
    version: ProtocolVersion,
) -> Result<T, HelloError> {
    Ok(receive_any(stream, |found| found == version).await?.0)
}

async fn receive_any<S: AsyncReadExt + Unpin, T: DeserializeOwned>(
    stream: &mut S,
    is_spoken: impl FnOnce(ProtocolVersion) -> bool,
) -> Result<(T, ProtocolVersion), HelloError> {
    let mut magic = [0; 4];
    stream.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(if magic[0] == HANDSHAKE { HelloError::SpeaksTls } else { HelloError::NotOurProtocol });
    }
    let version = ProtocolVersion(stream.read_u16().await?);
    let length = stream.read_u16().await?;
    if length > HELLO_BYTES_MAX {
        return Err(HelloError::TooLong { bytes: length });
    }
    let mut payload = vec![0; usize::from(length)];
    stream.read_exact(&mut payload).await?;
    if !is_spoken(version) {
        return Err(HelloError::OtherVersion { theirs: version.0 });
    }
    Ok((codec::decode(&payload)?, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEWEST: ProtocolVersion = ProtocolVersion::NEWEST;

    fn hello() -> Hello {
        let from = Caller { node: NodeId(2), to: NodeId(1), remembers: Some(IncarnationId(8)) };
        Hello { cluster: Some("demo".to_owned()), class: Class::Peer, from: Some(from), topology: 99, login: None }
    }

    const CALLER: Standing =
        Standing { run: IncarnationId(7), since: Since::NextBeganAt(Position(70)), position: Position(80) };
    const HOST: Host = Host {
        standing: Standing { run: IncarnationId(8), since: Since::Same, position: Position(90) },
        tick: 12,
        remembers: true,
    };

    fn welcome() -> Welcome {
        Welcome { cluster: "demo".to_owned(), node: NodeId(1), tick: 12, user: None }
    }

    #[tokio::test]
    async fn both_sides_learn_who_the_other_is() {
        let (mut caller, mut listener) = tokio::io::duplex(1024);
        let listening = async {
            let (received, version) = receive_hello(&mut listener).await.expect("a hello");
            answer(&mut listener, version, &HelloReply::Welcome(welcome())).await.expect("answered");
            received
        };
        let me = hello();
        let (introduced, received) = tokio::join!(introduce(&mut caller, &me), listening);
        assert_eq!(received, me);
        assert_eq!(introduced.expect("welcome").node, NodeId(1));
    }

    type Met = (Result<Host, NotWelcome>, Result<Standing, HelloError>);

    /// Introduces n2 to n1, each with its own idea of the secret, and returns what either concludes.
    async fn meet(ours: Option<&str>, theirs: Option<&str>, answer: Result<Host, HelloRefusal>) -> Met {
        let key = |secret: &str| PeerKey::new("demo", secret);
        let (ours, theirs) = (ours.map(key), theirs.map(key));
        let (mut caller, mut listener) = tokio::io::duplex(1024);
        let listening = async move {
            let (hello, version) = receive_hello(&mut listener).await?;
            let speaker = Speaker { key: theirs.as_ref(), once: [1; 16], version };
            let said = challenge_node(&mut listener, &hello, &speaker, Some(IncarnationId(6))).await?;
            answer_node(&mut listener, &hello, &speaker, &said, answer).await?;
            Ok(said.standing)
        };
        // A side that fails closes the connection.
        let calling = async move {
            let standing = |remembered| {
                assert_eq!(remembered, Some(IncarnationId(6)));
                CALLER
            };
            introduce_node(
                &mut caller,
                &hello(),
                &Speaker { key: ours.as_ref(), once: [2; 16], version: NEWEST },
                standing,
            )
            .await
        };
        tokio::join!(calling, listening)
    }

    #[tokio::test]
    async fn nodes_that_know_the_same_secret_prove_to_each_other_what_they_say() {
        for secret in [None, Some("secret")] {
            let (caller, listener) = meet(secret, secret, Ok(HOST)).await;
            assert_eq!((caller.expect("welcome"), listener.expect("proven")), (HOST, CALLER));
            let (caller, _) = meet(secret, secret, Err(HelloRefusal::Copied { node: NodeId(2) })).await;
            assert!(matches!(caller, Err(NotWelcome::Refused(HelloRefusal::Copied { node: NodeId(2) }))));
        }
    }

    #[tokio::test]
    async fn a_node_without_the_secret_is_found_out_on_either_side() {
        for (ours, theirs) in [("guess", "secret"), ("secret", "guess")] {
            let (_, listener) = meet(Some(ours), Some(theirs), Ok(HOST)).await;
            assert!(matches!(listener, Err(HelloError::Refused(HelloRefusal::Unproven))), "the caller guessed");
        }
        let (caller, _) = meet(Some("secret"), None, Ok(HOST)).await;
        assert!(
            matches!(caller, Err(NotWelcome::Trouble(HelloError::Refused(HelloRefusal::Unproven)))),
            "the listener proves nothing"
        );
    }

    /// A stranger at the address of a dead node once told the living nodes that they were copies, and they stopped
    /// serving.
    #[tokio::test]
    async fn the_refusal_of_somebody_who_proves_nothing_is_not_believed() {
        let (caller, _) = meet(Some("secret"), None, Err(HelloRefusal::Copied { node: NodeId(2) })).await;
        assert!(matches!(caller, Err(NotWelcome::Trouble(_))), "{caller:?}");
        let (mut caller, mut listener) = tokio::io::duplex(1024);
        let refusing = async {
            receive_hello(&mut listener).await.expect("a hello");
            answer(&mut listener, NEWEST, &HelloReply::Refused(HelloRefusal::Copied { node: NodeId(2) }))
                .await
                .expect("answered");
        };
        let speaker = Speaker { key: None, once: [2; 16], version: NEWEST };
        let me = hello();
        let (refused, ()) = tokio::join!(introduce_node(&mut caller, &me, &speaker, |_| CALLER), refusing);
        assert!(matches!(refused, Err(NotWelcome::Trouble(_))), "{refused:?}");
    }

    #[tokio::test]
    async fn another_protocol_and_another_version_are_told_apart() {
        let (mut caller, mut listener) = tokio::io::duplex(1024);
        caller.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("written");
        assert!(matches!(receive_hello(&mut listener).await, Err(HelloError::NotOurProtocol)));

        let (mut caller, mut listener) = tokio::io::duplex(1024);
        caller.write_all(b"QRTE\x00\x63\x00\x02??").await.expect("written");
        assert!(matches!(receive_hello(&mut listener).await, Err(HelloError::OtherVersion { theirs: 99 })));
        let refusal = HelloRefusal::Version { theirs: PROTOCOL_VERSION };
        assert_eq!(
            receive::<_, HelloReply>(&mut caller, NEWEST).await.expect("an answer"),
            HelloReply::Refused(refusal)
        );
    }

    #[tokio::test]
    async fn a_caller_dials_again_in_an_older_version_that_it_may_speak() {
        let with = async |theirs: u16, oldest| {
            let dial = |version: ProtocolVersion| async move {
                if version.0 == theirs { Ok(()) } else { Err(HelloError::OtherVersion { theirs }) }
            };
            negotiate(oldest, dial, |error| Some(error)).await.ok().map(|((), version)| version.0)
        };
        assert_eq!(with(21, ProtocolVersion::V21).await, Some(21));
        assert_eq!(with(22, ProtocolVersion::V21).await, Some(22));
        for (theirs, oldest) in [(21, ProtocolVersion::V22), (20, ProtocolVersion::V21), (99, ProtocolVersion::V21)] {
            assert_eq!(with(theirs, oldest).await, None);
        }
    }

    #[test]
    fn a_proof_counts_in_no_other_version() {
        let key = PeerKey::new("demo", "secret");
        let speaker = |version| Speaker { key: Some(&key), once: [0; 16], version };
        let proof = speaker(ProtocolVersion::V21).prove(Side::Caller, &hello());
        assert_eq!(proof, Some(key.prove(Side::Caller, &(MAGIC, ProtocolVersion::V21, hello()))));
        assert!(speaker(ProtocolVersion::V22).believes(proof, Side::Caller, &hello()).is_err());
    }

    #[tokio::test]
    async fn a_version_before_the_last_release_is_refused_but_for_the_discovery_of_that_release() {
        for (version, class, is_heard) in
            [(20, Class::Client, false), (19, Class::Client, false), (19, Class::Discovery, true)]
        {
            let (mut caller, mut listener) = tokio::io::duplex(1024);
            send(&mut caller, ProtocolVersion(version), &Hello::of_client(None, class)).await.expect("written");
            let refusal = receive_hello(&mut listener).await.err().map(|error| error.to_string());
            assert_eq!(refusal.is_none(), is_heard);
            assert!(refusal.is_none_or(|text| text.ends_with("upgrade the older of the two")));
        }
    }

    #[tokio::test]
    async fn a_hello_that_announces_too_much_is_not_read() {
        let (mut caller, mut listener) = tokio::io::duplex(1024);
        caller.write_all(b"QRTE\x00\x01\xff\xff").await.expect("written");
        assert!(matches!(receive_hello(&mut listener).await, Err(HelloError::TooLong { .. })));
    }

    /// Frozen: changing these bytes changes the wire and needs a new protocol version.
    #[test]
    fn the_bytes_of_a_hello_are_frozen() {
        let bytes = postcard::to_vec(&hello()).expect("encodes");
        let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(text, "010464656d6f0101020101086300");
    }
}
