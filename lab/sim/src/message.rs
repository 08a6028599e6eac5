//! The messages between clients and nodes, and how a trace shows them.

use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use quorate_anti_entropy::Part;
use quorate_node::message::{Calls, TaskRequest, TaskResponse};
use quorate_node::service::scan::equal::Others;
use quorate_node::service::scan::held::Versions;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::membership::incarnation::{IncarnationId, Incarnations, Position};
use quorate_protocol::membership::layout::{Group, Layout, Placed};
use quorate_protocol::membership::register;
use quorate_protocol::paxos::Confirmation;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest};
use quorate_protocol::{BootId, BucketId, ClientId, ProtocolVersion, Tick};
use quorate_ring::{NodeId, PartitionId};

use crate::call::{Call, Doing, Reply, Request, ShortId, Shown};
use crate::driver::Watching;
use crate::options::Options;

/// The sender or receiver of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Address {
    Node(NodeId),
    Client(u8),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Client(client) => write!(f, "c{client}"),
        }
    }
}

/// The bucket of all keys that clients use.
pub(crate) const BUCKET: BucketId = BucketId(0);

/// The key that stands for the first chunk of a log, and the entries of each.
pub(crate) const FIRST_CHUNK: u8 = 3;
pub(crate) const CHUNK_ENTRIES: u64 = 3;

/// The first key number that stands for a key in keyspace 1 or later. Only runs that clear buckets have those
/// keyspaces.
const FIRST_COUNTED: u8 = 192;
pub(crate) const COUNTED_KEYS: u8 = 2;
pub(crate) const COUNTED_KEYSPACES: u32 = 31;

/// A key of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Key(pub(crate) u8);

impl Key {
    /// The key of the Paxos register by which nodes agree on layouts.
    pub(crate) const REGISTER: Self = Self(u8::MAX);

    /// All keys that clients use.
    pub(crate) fn of_clients(options: &Options) -> impl Iterator<Item = Self> + use<> {
        (0..options.keys.len()).map(|number| Self(u8::try_from(number).expect("few keys")))
    }

    /// Returns all keys of a run. The layout register is among them only in runs where keys move.
    pub(crate) fn all(options: &Options) -> impl Iterator<Item = Self> + use<> {
        let has_register = options.has_moves;
        Self::of_clients(options).chain(has_register.then_some(Self::REGISTER))
    }

    /// Returns the name by which clients know the key.
    pub(crate) fn name(self) -> Bytes {
        Bytes::copy_from_slice(self.stored().key())
    }

    /// Returns the storage key under which the key's record is stored.
    pub(crate) fn stored(self) -> StorageKey {
        match self {
            Self::REGISTER => StorageKey::new(self.partition(), register::BUCKET, register::KEY),
            Self(_) => StorageKey::new(self.partition(), self.split().0, &[self.split().1]),
        }
    }

    /// The key of the same name in a keyspace.
    pub(crate) fn within(self, keyspace: BucketId) -> Self {
        match keyspace.0 {
            counted @ 1..=COUNTED_KEYSPACES => Self(FIRST_COUNTED + (counted as u8 - 1) * COUNTED_KEYS + self.0),
            _ => self,
        }
    }

    /// Returns the key's keyspace, and the key's number in that keyspace.
    fn split(self) -> (BucketId, u8) {
        let counted = |index: u8| (BucketId(u32::from(index / COUNTED_KEYS) + 1), index % COUNTED_KEYS);
        self.0.checked_sub(FIRST_COUNTED).map_or((BUCKET, self.0), counted)
    }

    /// Returns the key's partition. Each key has its own replicas, and so its own partition.
    pub(crate) fn partition(self) -> PartitionId {
        PartitionId(if self == Self::REGISTER { 0 } else { u16::from(self.split().1) })
    }

    /// Returns the key's group, which holds only this key, so that each key can move by itself.
    pub(crate) fn group(self, layout: &Layout) -> Group {
        if self == Self::REGISTER {
            Group::OF_LAYOUT
        } else {
            layout
                .group(layout.bucket_in(self.split().0).unwrap_or_else(|| &layout.buckets()[&BUCKET]), self.partition())
        }
    }

    /// Returns the key's placement in `layout`.
    pub(crate) fn placed(self, layout: &Layout) -> &Placed {
        layout.of(self.group(layout))
    }

    /// Returns the key that has the name `name`.
    pub(crate) fn named(name: &[u8]) -> Self {
        match name {
            [number] => Self(*number),
            register::KEY => Self::REGISTER,
            chunk => {
                let start =
                    String::from_utf8_lossy(chunk).rsplit('/').next().and_then(|start| start.parse::<u64>().ok());
                Self(FIRST_CHUNK + u8::try_from(start.expect("it is a chunk") / CHUNK_ENTRIES).expect("few chunks"))
            }
        }
    }

    /// The only key of a part.
    pub(crate) fn in_part((bucket, partition): StoredPart) -> Self {
        if bucket == register::BUCKET {
            Self::REGISTER
        } else {
            Self(u8::try_from(partition.0).expect("few keys")).within(bucket)
        }
    }

    /// The key whose record lies there.
    pub(crate) fn of(stored: &StorageKey) -> Self {
        Self::named(stored.key()).within(stored.bucket())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::REGISTER { f.write_str("register") } else { write!(f, "k{}", self.0) }
    }
}

/// The identity of one process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) boot: BootId,
    pub(crate) run: IncarnationId,
}

/// The description of itself and its data directory that a node sends with every message to another node. A real node
/// sends it once for each connection, and afterwards only its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) identity: Identity,
    pub(crate) runs: Rc<Incarnations>,
    pub(crate) position: Position,
    /// The receiver's incarnation that the sender has accepted.
    pub(crate) remembers: Option<IncarnationId>,
    /// The newest layout that the sender knows. A real node sends it only to nodes that have an older one.
    pub(crate) layout: Arc<Layout>,
    /// The newest protocol version that the sender speaks.
    pub(crate) binary: ProtocolVersion,
    /// The newest protocol version that the receiver speaks, as the sender last heard.
    pub(crate) knows_binary: ProtocolVersion,
}

/// Identifies the operation or peer request that an answer is for, at the node that asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Ticket {
    pub(crate) boot: BootId,
    pub(crate) number: u64,
    /// Whether anybody is to hear the answer.
    pub(crate) is_awaited: bool,
}

/// The content of a message. Large variants are boxed: otherwise a heartbeat would be as large, and a heartbeat is
/// copied several times.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Payload {
    /// A request from a client, or from a node that forwards it.
    Call {
        call: Call,
        request: Box<Request>,
    },
    /// A client's notice that these operations need not be remembered any more.
    Confirmed {
        client: ClientId,
        confirmed: Vec<Confirmation>,
    },
    /// The answer to a call.
    Answer {
        call: Call,
        answer: Box<Result<Reply, Failure>>,
    },
    /// The call found nobody listening.
    NobodyThere {
        call: Call,
    },
    /// The connection broke after the call had been sent.
    CallLost {
        call: Call,
    },
    Replica {
        ticket: Ticket,
        key: Key,
        deadline: Tick,
        request: ReplicaRequest,
    },
    Reply {
        ticket: Ticket,
        reply: ReplicaReply,
    },
    /// A peer request from a task of a node.
    Question(Ticket, TaskRequest),
    /// The response to a task's peer request.
    Response(Ticket, TaskResponse),
    /// A message about keys that a client watches.
    Watching(Watching),
    /// The connection to the sender broke.
    Broken,
    /// I live, and my wall clock shows this; `hears_you`: and I have heard you lately; `uses_you`: and I take you
    /// for up.
    Heartbeat {
        hears_you: bool,
        uses_you: bool,
        wall_ms: u64,
        /// The time at which the sender read `wall_ms`, by the clock of the run. A real node bounds this by the round
        /// trip.
        read_at: Tick,
    },
    /// The sender accepts the receiver's data directory.
    Vouch,
    /// A refusal: the receiver's data directory lacks data that the sender was told it holds.
    NotYou {
        yours: Identity,
    },
    /// A client's request for the cluster time, sent at this tick.
    AskTime(Tick),
    /// The answer to `AskTime`: the earliest and the latest time of day.
    Time(Tick, (u64, u64)),
}

impl Payload {
    /// Most bytes that a replica's request or answer takes; the others are short.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Replica { request, .. } => request.bytes(),
            Self::Reply { reply, .. } => reply.bytes(),
            _ => 0,
        }
    }

    /// Returns whether the network never duplicates this message. A sender that repeats a request marks it as a retry,
    /// as with a real connection.
    pub(crate) fn is_sent_once(&self) -> bool {
        matches!(
            self,
            Self::Call { .. }
                | Self::Question(_, TaskRequest::Propose(_))
                | Self::Heartbeat { .. }
                | Self::Replica { request: ReplicaRequest::Offer { .. }, .. }
        )
    }

    /// Returns whether nodes send this message unprompted, and so often that no trace shows it.
    pub(crate) fn is_routine(&self) -> bool {
        let compares = matches!(
            self,
            Self::Question(_, TaskRequest::Sums(_) | TaskRequest::Keys(..))
                | Self::Response(_, TaskResponse::Keys(_) | TaskResponse::Refused(_))
        );
        compares || matches!(self, Self::Vouch) || self.repeats_itself()
    }

    /// Returns whether the message says nothing new: only that a node lives, that two nodes still run an anti-entropy
    /// sync, or something that all nodes are told.
    pub(crate) fn repeats_itself(&self) -> bool {
        match self {
            Self::Heartbeat { .. }
            | Self::Question(
                _,
                TaskRequest::Ping | TaskRequest::Purged | TaskRequest::Taken(_) | TaskRequest::Store(_),
            )
            | Self::Response(_, TaskResponse::Done | TaskResponse::Sums(_) | TaskResponse::Purged(_)) => true,
            Self::Question(_, TaskRequest::PurgedPage(..)) | Self::Response(_, TaskResponse::PurgedPage(_)) => true,
            Self::Question(_, TaskRequest::Backlog) | Self::Response(_, TaskResponse::Backlog(_)) => true,
            Self::Question(_, TaskRequest::Sums(parts)) => !matches!(parts.first(), Some(Part::Bucket(_))),
            _ => false,
        }
    }

    /// Returns the time at which the asker stops waiting. No two clocks agree, so a message in transit carries the
    /// remaining duration instead.
    pub(crate) fn deadline(&mut self) -> Option<&mut Tick> {
        if let Self::Replica { deadline, .. } = self { Some(deadline) } else { None }
    }

    /// Returns the last moment at which an eventual write may begin, if the payload requests an eventual write.
    pub(crate) fn begin_by(&mut self) -> Option<&mut u64> {
        match self {
            Self::Call { request, .. } => {
                if let Request::Write(write) = &mut **request {
                    write.begin_by.as_mut()
                } else {
                    None
                }
            }
            Self::Replica { request, .. } => request.begin_by_mut(),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Message {
    pub(crate) from: Address,
    pub(crate) to: Address,
    /// The sender, if both sides are nodes.
    pub(crate) sender: Option<Sender>,
    pub(crate) payload: Payload,
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {} {}", self.from, self.to, self.payload)
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call { call, request } => write!(f, "{request}{call}"),
            Self::Confirmed { confirmed, .. } => {
                f.write_str("confirmed")?;
                confirmed.iter().try_for_each(|it| write!(f, " {}.{}", it.lane, it.seq))
            }
            Self::Answer { call, answer } => match &**answer {
                Ok(good) => write!(f, "{good}{call}"),
                Err(failure) => write!(f, "failed: {}, {}{call}", failure.reason, failure.outcome),
            },
            Self::NobodyThere { call } => write!(f, "nobody there{call}"),
            Self::CallLost { call } => write!(f, "connection lost{call}"),
            Self::Replica { ticket, key, request, .. } => write!(f, "{key} {request} op={}", ticket.number),
            Self::Reply { ticket, reply } => write!(f, "{reply} op={}", ticket.number),
            Self::Broken => f.write_str("connection broke"),
            Self::Heartbeat { hears_you, .. } => write!(f, "beat{}", if *hears_you { "" } else { ", not hearing you" }),
            Self::Question(_, question) => f.write_str(&show_question(question)),
            Self::Response(_, answer) => f.write_str(&show_answer(answer)),
            Self::Watching(Watching::Ask(question, ask, _)) => write!(f, "news? {question} since {:?}", ask.since),
            Self::Watching(Watching::News(question, news, replicas)) => {
                write!(f, "news {question} by {}", replicas.epoch)?;
                news.keys.iter().try_for_each(|key| write!(f, " {}", Key::named(key)))?;
                if news.is_all { Ok(()) } else { f.write_str(" and perhaps others") }
            }
            Self::AskTime(_) => f.write_str("time?"),
            Self::Time(_, (earliest_ms, latest_ms)) => write!(f, "time {earliest_ms} to {latest_ms}"),
            Self::Vouch => f.write_str("accepts you"),
            Self::NotYou { yours } => write!(f, "you lack what {} had", yours.node),
        }
    }
}

fn show_question(question: &TaskRequest) -> String {
    match question {
        TaskRequest::Ping => "ping".to_owned(),
        TaskRequest::Pages(_, key, _) => format!("pages of {}", Key::named(key)),
        TaskRequest::Replica(Calls(calls)) => list(calls, |call| {
            let why = if matches!(call.request, ReplicaRequest::Replicate { .. }) { "hint" } else { "pulled" };
            format!("{} {} {why}", Key::named(&call.key), call.request)
        }),
        TaskRequest::Range(asked) => {
            let keys = list(&asked.partitions, |partition| format!("k{}", partition.0));
            format!("range {keys} from {}", or(asked.range.after.as_deref(), "the start"))
        }
        TaskRequest::Relay(relay) => {
            let others = list(&relay.others, NodeId::to_string);
            format!(
                "{} of {}, also for [{others}]",
                show_question(&TaskRequest::Replica(relay.calls.clone())),
                relay.origin.0
            )
        }
        TaskRequest::Gateway(_) => "gateway?".to_owned(),
        TaskRequest::Witness(request) => format!("as a witness, changes after {:?}?", request.partitions),
        TaskRequest::Quiet(request) => format!("nothing after {:?}?", request.partitions),
        TaskRequest::ReadMany(_, question) => format!("{question:?}?"),
        TaskRequest::Holds(seen) => format!("do you hold {seen:?}?"),
        TaskRequest::Runs(_) => "do you run the transaction?".to_owned(),
        TaskRequest::Poll(poll) => format!("polls from {:?}", poll.from),
        TaskRequest::ReadWithin(read) => format!("{} within {} us?", Key::named(&read.key), read.bound.micros()),
        TaskRequest::RangeTo(end, it) | TaskRequest::RangeShare(_, end, it) => {
            format!("keys of {:?} after {:?}, {end:?}?", it.partitions, it.range.after)
        }
        TaskRequest::RangeUnless(it) => {
            let hashes = list(&it.hashes, |(partition, hash)| format!("k{} #{hash:x}", partition.0));
            format!("{} unless {hashes}", show_question(&TaskRequest::Range(it.request.clone())))
        }
        TaskRequest::Census(it) => format!("census of {:?}?", it.partitions),
        TaskRequest::Changes(it) => format!("changes after {:?}?", it.partitions),
        TaskRequest::Backlog => "backlog?".to_owned(),
        TaskRequest::Sums(_) => "compares".to_owned(),
        TaskRequest::Keys(..) => "keys?".to_owned(),
        TaskRequest::Versions(..) => "versions?".to_owned(),
        TaskRequest::Copy(part, _) => format!("copy of {}?", Key::in_part(*part)),
        TaskRequest::Usage(_) => "usage?".to_owned(),
        TaskRequest::Purged | TaskRequest::PurgedPage(..) => "purged keys?".to_owned(),
        TaskRequest::Retire(_, keys) => {
            list(keys, |(key, deleted)| format!("{} is deleted {deleted}?", Key::named(key)))
        }
        TaskRequest::Taken(taken) => format!("has taken what {} holds", taken.from),
        TaskRequest::Propose(proposal) => {
            let id = proposal.id.map_or(String::new(), |id| format!(" of {}", ShortId(id)));
            format!("{} {}{id}", Doing(&proposal.change), Key::named(&proposal.key.key))
        }
        TaskRequest::Finished(ids) => format!("finished {}", list(ids, |id| ShortId(*id).to_string())),
        TaskRequest::Resolve((keyspace, _), _) => format!("resolve the votes in {keyspace}"),
        TaskRequest::Release(keyspace) => format!("release {keyspace}"),
        TaskRequest::Store(layout) => format!("store {}", layout.epoch()),
        TaskRequest::MarkDirectory(version) => format!("mark your directory with version {version}"),
        TaskRequest::Snapshot(id, request) => format!("snapshot {:x}: {request:?}", id.0),
        TaskRequest::Stopping(_) => "is stopping".to_owned(),
        TaskRequest::Prints(..) => "keys?".to_owned(),
        TaskRequest::DiskLatency(micros) => format!("my disk takes {micros} us"),
        TaskRequest::Reached => "whom do you reach?".to_owned(),
        TaskRequest::Misses(suspects, missed) => format!("I miss {missed}; do you reach {suspects:?}?"),
        TaskRequest::View => "whom do you reach, and since when?".to_owned(),
    }
}

fn show_answer(answer: &TaskResponse) -> String {
    match answer {
        TaskResponse::Done => "done".to_owned(),
        TaskResponse::Pages(pages) => format!("{} pages", pages.len()),
        TaskResponse::Refused(refusal) => refusal.to_string(),
        TaskResponse::Replica(replies) => list(replies, ToString::to_string),
        TaskResponse::Range(page) => {
            let keys = list(&page.keys, |held| match &held.versions {
                Versions::Siblings(siblings) => format!("{} {}", Key::named(&held.key), siblings.context()),
                Versions::Digest(digest) => format!("{} #{digest:x}", Key::named(&held.key)),
            });
            let refused = list(&page.refused, |(partition, why)| format!("; k{} {why}", partition.0));
            format!("holds {keys} up to {}{refused}", or(page.until.as_deref(), "the end"))
        }
        TaskResponse::Digests(page) => show_answer(&TaskResponse::Range(page.clone().into())),
        TaskResponse::Differences(it) => {
            let others = match it.others.clone() {
                Others::Held(page) => TaskResponse::Range(page),
                Others::Digests(page) => TaskResponse::Digests(page),
            };
            format!("equal in {}, {}", list(&it.equal, |partition| format!("k{}", partition.0)), show_answer(&others))
        }
        TaskResponse::Census(census) => format!("{census:?}"),
        TaskResponse::Proposed(said) => match &**said {
            Ok(said) => Shown(&said.decision).to_string(),
            Err(failure) => format!("failed: {}, {}", failure.reason, failure.outcome),
        },
        TaskResponse::Prints(None) => "has no index".to_owned(),
        TaskResponse::Snapshot(_) => "snapshot".to_owned(),
        TaskResponse::Prints(Some(_)) => "keys".to_owned(),
        TaskResponse::Reached(members) => format!("reaches {}", list(members, NodeId::to_string)),
        TaskResponse::Copy(page) => format!("copy with {} records", page.entries.len()),
        TaskResponse::Relayed(all) => {
            list(all, |it| format!("{}: {}", it.replica, list(&it.replies, ToString::to_string)))
        }
        TaskResponse::Gateway(_) => "gateway".to_owned(),
        TaskResponse::ReadWithin(staleness, _) => staleness.to_string(),
        TaskResponse::Quiet(partitions) => format!("nothing in {partitions:?}"),
        TaskResponse::Confirmed(holds) => format!("confirms {holds:?}"),
        TaskResponse::Holds(holds) => format!("holds it: {holds}"),
        TaskResponse::Runs(runs) => format!("runs it: {runs}"),
        TaskResponse::Poll(polled) => format!("polled {polled:?}"),
        TaskResponse::Changes(changes) => format!("changes {changes:?}"),
        TaskResponse::Backlog(_) => "backlog".to_owned(),
        TaskResponse::Usage(_) => "usage".to_owned(),
        TaskResponse::Sums(_) => "sums".to_owned(),
        TaskResponse::Keys(_) => "keys".to_owned(),
        TaskResponse::Versions(..) => "versions".to_owned(),
        TaskResponse::Purged(_) | TaskResponse::PurgedPage(_) => "purged keys".to_owned(),
        TaskResponse::View(view) => format!("contacts: {:?}", view.contacts),
        TaskResponse::Retire(answers) => list(answers, |retired| format!("deleted: {retired:?}")),
    }
}

fn list<T>(items: &[T], show: impl Fn(&T) -> String) -> String {
    items.iter().map(show).collect::<Vec<_>>().join(", ")
}

/// The name of a key, if there is one.
pub(crate) fn or(key: Option<&[u8]>, otherwise: &str) -> String {
    key.map_or(otherwise.to_owned(), |key| Key::named(key).to_string())
}
