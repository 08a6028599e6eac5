//! How a connection begins: who calls, from which cluster, for what.
//!
//! **Rules.**
//! - *The caller* sends magic, version and a [`Hello`], then waits for the [`HelloReply`].
//! - *The listener* reads them within a time-out. Wrong magic: close. Another version, cluster or membership: say
//!   which, close. Otherwise it welcomes a client, and challenges a node.
//! - *Between nodes* each says which run of the other it remembers, and is told what became of that run: so either can
//!   tell whether the other comes with the data directory that it knows ([`quorate_protocol::runs`]).
//! - *In a cluster with a secret* each side proves that it knows the secret, with a [`Proof`] over all that both have
//!   said. Nothing that a node says of itself or of the other is believed without.
//!
//! ```text
//! node                             node
//!   | Hello ------------------------> |   who calls whom; the run of yours that I remember
//!   | <------------------- Challenge  |   the run of yours that I remember
//!   | Response, Proof --------------> |   my run, and what became of that one
//!   | <--------------- Verdict, Proof |   the same of mine; or that I do not accept you
//! ```
//!
//! Magic, version and length have a fixed layout, so that even versions which share nothing else can refuse each other.

use std::io;

use quorate_node::access::UserName;
use quorate_node::hello::Unwelcome;
use quorate_protocol::runs::{Position, RunId, Since};
use quorate_ring::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::codec;
use crate::login::{Login, LoginRefusal};
use crate::proof::{PeerKey, Proof, Side};
use crate::tls::{HANDSHAKE, HANDSHAKE_FAILURE, TlsTrouble};

/// The first bytes of every connection, in both directions.
pub const MAGIC: [u8; 4] = *b"QRTE";

/// Raised by every change of the wire that is not an addition at the end.
pub const PROTOCOL_VERSION: u16 = 18;

/// Longest hello in bytes; a hello is a few names and numbers.
const HELLO_BYTES_MAX: u16 = 4096;

/// What a connection is for.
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
}

/// A node that calls another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Caller {
    /// Who calls.
    pub node: NodeId,
    /// Whom it means to reach. Whoever else answers is refused, and cannot reuse these messages elsewhere.
    pub to: NodeId,
    /// The last run of the other node that it accepted.
    pub remembers: Option<RunId>,
}

/// The caller's introduction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hello {
    /// The cluster it means to reach; a client that only knows addresses leaves it out.
    pub cluster: Option<String>,
    /// What the connection is for.
    pub class: Class,
    /// The calling node; absent for clients.
    pub from: Option<Caller>,
    /// What all layouts of the caller's cluster have in common; zero for clients. Nodes of different clusters must not
    /// talk.
    pub topology: u64,
    /// Who a client is, if no certificate says so.
    pub login: Option<Login>,
}

impl Hello {
    /// Of a caller that is no node, and has a certificate or needs none.
    #[must_use]
    pub fn of_client(cluster: Option<&str>, class: Class) -> Self {
        Self { cluster: cluster.map(str::to_owned), class, from: None, topology: 0, login: None }
    }
}

/// The listener's first answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum HelloReply {
    /// To a client: go ahead.
    Welcome(Welcome),
    /// The connection is about to be closed. Nobody has proven anything yet.
    Refused(HelloRefusal),
    /// To a node: say which one you are.
    Challenge(Challenge),
}

/// Who listens.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Welcome {
    /// Its cluster.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// What its monotonic clock shows, in microseconds: for [`FarClock`](quorate_protocol::far_clock::FarClock).
    pub tick: u64,
    /// The user who has logged in.
    pub user: Option<UserName>,
}

/// A number that is used once, so that no proof is valid twice.
pub type Once = [u8; 16];

/// What the listener wants to know of a node that calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Challenge {
    /// Drawn for this connection.
    pub once: Once,
    /// The last run of the caller that it accepted.
    pub remembers: Option<RunId>,
}

/// Which process of a node this is, and what became of the run that the other side remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Standing {
    /// The run that is under way.
    pub run: RunId,
    /// What the node's data directory says of the remembered one; anything if none is.
    pub since: Since,
    /// What the directory holds, as of its last sync.
    pub position: Position,
}

/// The caller's answer to a challenge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Response {
    /// Drawn for this connection.
    pub once: Once,
    /// Which process calls.
    pub standing: Standing,
    /// That the caller said all this, if it knows a secret.
    pub proof: Option<Proof>,
}

/// A node that has accepted another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Host {
    /// Which process listens.
    pub standing: Standing,
    /// What its monotonic clock shows, in microseconds.
    pub tick: u64,
    /// That it remembers the caller's run, durably. A node whose disk is full cannot.
    pub remembers: bool,
}

/// The listener's final answer to a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeWelcome {
    /// Go ahead; or the connection is about to be closed.
    pub answer: Result<Host, HelloRefusal>,
    /// That the listener said all this, if it knows a secret.
    pub proof: Option<Proof>,
}

/// Why a connection is refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum HelloRefusal {
    /// The listener speaks another version of the protocol.
    #[error("it speaks protocol version {theirs}, this side {PROTOCOL_VERSION}")]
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
        "it was founded with other members, partitions or buckets; give new nodes the same [cluster] and [[bucket]] \
         sections"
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
    /// The data directory of a node lacks what the other side was told it holds.
    #[error(
        "{node} came back without data that it had: its data directory is new, an old copy, or in use twice; stop it, \
         its peers serve on without it"
    )]
    Copied {
        /// Whose directory it is.
        node: NodeId,
    },
    /// The class of connection is not served here.
    #[error("it serves no fault injection; start it with --enable-faults")]
    FaultsDisabled,
    /// A peer connection without an identity, or a client connection with one.
    #[error("the hello does not fit its class of connection")]
    Malformed,
    /// As many clients are connected as may be, and all of them are busy.
    #[error(
        "as many clients are connected to it as may be, and all of them are busy; try another node, let clients share \
         connections, or raise node.connections_max"
    )]
    TooManyConnections,
    /// One of the two nodes does not prove that it knows the cluster's secret.
    #[error("the two sides do not know the same cluster.secret; give all nodes the same")]
    Unproven,
    /// One of the two could not remember the other durably, and trusts nobody whom it may forget; or it has just
    /// accepted another process of that node. A later attempt may succeed.
    #[error("the two nodes could not agree on who they are; trying again")]
    NotRemembered,
    /// The caller was a member.
    #[error(
        "{node} is no member any more: it was removed, or given up as lost. Stop it; to use its machine again, join \
         with a new id and an empty data directory"
    )]
    FormerMember {
        /// The caller.
        node: NodeId,
    },
    /// The caller has not shown who it is.
    #[error(transparent)]
    Login(LoginRefusal),
}

impl HelloRefusal {
    /// What a node is told that is unwelcome.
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
    #[error("the other side speaks protocol version {theirs}, this side {PROTOCOL_VERSION}")]
    OtherVersion {
        /// Its version.
        theirs: u16,
    },
    /// The hello did not decode.
    #[error("the hello is damaged")]
    Damaged(#[from] codec::CodecError),
    /// The hello is longer than any real one.
    #[error("the hello has {bytes} bytes, more than {HELLO_BYTES_MAX}")]
    TooLong {
        /// Its length.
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

/// Introduces a caller that is no node, and waits for the welcome.
///
/// # Errors
/// [`HelloError`] when the other side is not ours, refuses, or breaks off. Bounded only by the caller's own time-out.
pub async fn introduce<S>(stream: &mut S, hello: &Hello) -> Result<Welcome, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    send(stream, hello).await?;
    match receive(stream).await? {
        HelloReply::Welcome(welcome) => Ok(welcome),
        HelloReply::Refused(refusal) => Err(HelloError::Refused(refusal)),
        HelloReply::Challenge(_) => Err(HelloError::Refused(HelloRefusal::Unproven)),
    }
}

/// A node's credentials in a hello.
pub struct Speaker<'a> {
    /// The key of the cluster's secret, if it has one.
    pub key: Option<&'a PeerKey>,
    /// Drawn for this connection alone.
    pub once: Once,
}

impl Speaker<'_> {
    fn prove(&self, side: Side, said: &impl Serialize) -> Option<Proof> {
        self.key.map(|key| key.prove(side, said))
    }

    /// Whether the other side has proven what it said, if there is a secret.
    fn believes(&self, proof: Option<Proof>, side: Side, said: &impl Serialize) -> Result<(), HelloError> {
        let is_proven = |key: &PeerKey| proof.is_some_and(|proof| key.accepts(proof, side, said));
        if self.key.is_none_or(is_proven) { Ok(()) } else { Err(HelloError::Refused(HelloRefusal::Unproven)) }
    }
}

/// Why a node was not welcomed by another one.
#[derive(Debug, thiserror::Error)]
pub enum NotWelcome {
    /// Some trouble, or a refusal by somebody who has proven nothing: it says nothing about this node.
    #[error(transparent)]
    Trouble(#[from] HelloError),
    /// The other node itself, with a proof if there is a secret, refuses this one.
    #[error(transparent)]
    Refused(HelloRefusal),
}

/// Introduces a node to another one. `standing` says what became of the run of this node that the other one remembers.
///
/// # Errors
/// [`NotWelcome`] when the other side is not ours, refuses, breaks off, or gives no valid proof.
pub async fn introduce_node<S>(
    stream: &mut S,
    hello: &Hello,
    speaker: &Speaker<'_>,
    standing: impl FnOnce(Option<RunId>) -> Standing,
) -> Result<Host, NotWelcome>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    const UNPROVEN: HelloError = HelloError::Refused(HelloRefusal::Unproven);
    send(stream, hello).await?;
    let challenge = match receive(stream).await? {
        HelloReply::Challenge(challenge) => challenge,
        HelloReply::Refused(refusal) => return Err(HelloError::Refused(refusal).into()),
        HelloReply::Welcome(_) => return Err(UNPROVEN.into()),
    };
    let (once, standing) = (speaker.once, standing(challenge.remembers));
    let said = (hello, challenge, once, standing);
    send(stream, &Response { once, standing, proof: speaker.prove(Side::Caller, &said) }).await?;
    let NodeWelcome { answer, proof } = receive(stream).await?;
    speaker.believes(proof, Side::Listener, &(said, &answer))?;
    answer.map_err(NotWelcome::Refused)
}

/// Challenges a node that calls, and returns which process it is, with a proof if there is a secret. Its [`Response`]
/// has not been answered yet: [`answer_node`] does.
///
/// # Errors
/// [`HelloError`] when the caller breaks off; `Refused` when it proves nothing.
pub async fn challenge_node<S>(
    stream: &mut S,
    hello: &Hello,
    speaker: &Speaker<'_>,
    remembers: Option<RunId>,
) -> Result<Said, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    let challenge = Challenge { once: speaker.once, remembers };
    send(stream, &HelloReply::Challenge(challenge)).await?;
    let Response { once, standing, proof } = receive(stream).await?;
    let said = Said { challenge, once, standing };
    match speaker.believes(proof, Side::Caller, &said.with(hello)) {
        Ok(()) => Ok(said),
        Err(error) => {
            answer_node(stream, hello, speaker, &said, Err(HelloRefusal::Unproven)).await?;
            Err(error)
        }
    }
}

/// What both sides have said between hello and verdict.
#[derive(Clone, Copy, Debug)]
pub struct Said {
    challenge: Challenge,
    once: Once,
    /// Which process calls.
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
    send(stream, &NodeWelcome { answer, proof }).await
}

/// Reads the caller's hello. When it speaks another version, or TLS, the refusal has already been sent.
///
/// # Errors
/// [`HelloError`] when the bytes are no hello of this version.
pub async fn receive_hello<S>(stream: &mut S) -> Result<Hello, HelloError>
where
    S: AsyncReadExt + AsyncWriteExt + Unpin,
{
    let received = receive(stream).await;
    if matches!(received, Err(HelloError::OtherVersion { .. })) {
        answer(stream, &HelloReply::Refused(HelloRefusal::Version { theirs: PROTOCOL_VERSION })).await?;
    } else if matches!(received, Err(HelloError::SpeaksTls)) {
        stream.write_all(&HANDSHAKE_FAILURE).await?;
        stream.flush().await?;
    }
    received
}

/// Answers a hello.
///
/// # Errors
/// When the socket fails.
pub async fn answer<S: AsyncWriteExt + Unpin>(stream: &mut S, reply: &HelloReply) -> Result<(), HelloError> {
    send(stream, reply).await
}

async fn send<S: AsyncWriteExt + Unpin>(stream: &mut S, message: &impl Serialize) -> Result<(), HelloError> {
    let payload = postcard::to_stdvec(message).map_err(codec::CodecError::Encode)?;
    let length = u16::try_from(payload.len()).ok().filter(|bytes| *bytes <= HELLO_BYTES_MAX);
    let length = length.ok_or(HelloError::TooLong { bytes: u16::MAX })?;
    let mut frame = Vec::with_capacity(8 + payload.len());
    frame.extend(MAGIC);
    frame.extend(PROTOCOL_VERSION.to_be_bytes());
    frame.extend(length.to_be_bytes());
    frame.extend(payload);
    stream.write_all(&frame).await?;
    stream.flush().await?;
    Ok(())
}

async fn receive<S: AsyncReadExt + Unpin, T: DeserializeOwned>(stream: &mut S) -> Result<T, HelloError> {
    let mut magic = [0; 4];
    stream.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(if magic[0] == HANDSHAKE { HelloError::SpeaksTls } else { HelloError::NotOurProtocol });
    }
    let version = stream.read_u16().await?;
    let length = stream.read_u16().await?;
    if length > HELLO_BYTES_MAX {
        return Err(HelloError::TooLong { bytes: length });
    }
    let mut payload = vec![0; usize::from(length)];
    stream.read_exact(&mut payload).await?;
    if version != PROTOCOL_VERSION {
        return Err(HelloError::OtherVersion { theirs: version });
    }
    Ok(codec::decode(&payload)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        let from = Caller { node: NodeId(2), to: NodeId(1), remembers: Some(RunId(8)) };
        Hello { cluster: Some("demo".to_owned()), class: Class::Peer, from: Some(from), topology: 99, login: None }
    }

    const CALLER: Standing =
        Standing { run: RunId(7), since: Since::NextBeganAt(Position(70)), position: Position(80) };
    const HOST: Host = Host {
        standing: Standing { run: RunId(8), since: Since::Same, position: Position(90) },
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
            let received = receive_hello(&mut listener).await.expect("a hello");
            answer(&mut listener, &HelloReply::Welcome(welcome())).await.expect("answered");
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
            let hello = receive_hello(&mut listener).await?;
            let speaker = Speaker { key: theirs.as_ref(), once: [1; 16] };
            let said = challenge_node(&mut listener, &hello, &speaker, Some(RunId(6))).await?;
            answer_node(&mut listener, &hello, &speaker, &said, answer).await?;
            Ok(said.standing)
        };
        // A side that fails closes the connection.
        let calling = async move {
            let standing = |remembered| {
                assert_eq!(remembered, Some(RunId(6)));
                CALLER
            };
            introduce_node(&mut caller, &hello(), &Speaker { key: ours.as_ref(), once: [2; 16] }, standing).await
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

    /// Somebody at the address of a dead node said that the living ones were copies, and they served nothing any more.
    #[tokio::test]
    async fn the_refusal_of_somebody_who_proves_nothing_is_not_believed() {
        let (caller, _) = meet(Some("secret"), None, Err(HelloRefusal::Copied { node: NodeId(2) })).await;
        assert!(matches!(caller, Err(NotWelcome::Trouble(_))), "{caller:?}");
        let (mut caller, mut listener) = tokio::io::duplex(1024);
        let refusing = async {
            receive_hello(&mut listener).await.expect("a hello");
            answer(&mut listener, &HelloReply::Refused(HelloRefusal::Copied { node: NodeId(2) }))
                .await
                .expect("answered");
        };
        let speaker = Speaker { key: None, once: [2; 16] };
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
        assert_eq!(receive::<_, HelloReply>(&mut caller).await.expect("an answer"), HelloReply::Refused(refusal));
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
        let bytes = postcard::to_stdvec(&hello()).expect("encodes");
        let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(text, "010464656d6f0101020101086300");
    }
}
