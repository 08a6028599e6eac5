//! What travels between clients and nodes, and how a trace shows it.

use std::fmt;
use std::sync::Arc;

use quorate_anti_entropy::Part;
use quorate_node::layout::{Group, Layout, Placed};
use quorate_node::question::{Answer, Calls, Question};
use quorate_node::runtime::StoredPart;
use quorate_node::{StorageKey, What, register};
use quorate_protocol::chain::operation::Decision;
use quorate_protocol::chain::state::{Expect, Function};
use quorate_protocol::chain::{self, Confirmation, Token};
use quorate_protocol::outcome::Failure;
use quorate_protocol::replica::{ReplicaReply, ReplicaRequest, Seen};
use quorate_protocol::runs::{Position, RunId, Runs};
use quorate_protocol::session::attempts::Sending;
use quorate_protocol::{Attempt, Body, BootId, BucketId, ClientId, Context, Siblings, Tick};
use quorate_ring::{NodeId, PartitionId};

use crate::driver::Watching;
use crate::options::Options;
use crate::scan::{Page, PageCall};
use crate::teller::{Did, Job, ShortId};

/// Who sends or receives.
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

/// A key of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Key(pub(crate) u8);

impl Key {
    /// What nodes agree on layouts by.
    pub(crate) const REGISTER: Self = Self(u8::MAX);

    /// All keys that clients use.
    pub(crate) fn of_clients(options: &Options) -> impl Iterator<Item = Self> + use<> {
        (0..options.keys.len()).map(|number| Self(u8::try_from(number).expect("few keys")))
    }

    /// All keys of a run. Only where keys move is there a register.
    pub(crate) fn all(options: &Options) -> impl Iterator<Item = Self> + use<> {
        let has_register = options.has_moves;
        Self::of_clients(options).chain(has_register.then_some(Self::REGISTER))
    }

    /// Where its record lies.
    pub(crate) fn stored(self) -> StorageKey {
        match self {
            Self::REGISTER => StorageKey::new(self.partition(), register::BUCKET, register::KEY),
            Self(number) => StorageKey::new(self.partition(), BUCKET, &[number]),
        }
    }

    /// Each key has homes of its own, and so a partition.
    pub(crate) fn partition(self) -> PartitionId {
        PartitionId(if self == Self::REGISTER { 0 } else { u16::from(self.0) })
    }

    /// It alone, so that each key can move by itself.
    pub(crate) fn group(self, layout: &Layout) -> Group {
        if self == Self::REGISTER {
            Group::OF_LAYOUT
        } else {
            layout.group(&layout.buckets()[&BUCKET], self.partition())
        }
    }

    /// Where it lives.
    pub(crate) fn placed(self, layout: &Layout) -> &Placed {
        layout.of(self.group(layout))
    }

    /// The key of this name.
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
        if bucket == register::BUCKET { Self::REGISTER } else { Self(u8::try_from(partition.0).expect("few keys")) }
    }

    /// The key whose record lies there.
    pub(crate) fn of(stored: &StorageKey) -> Self {
        Self::named(stored.key())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::REGISTER { f.write_str("register") } else { write!(f, "k{}", self.0) }
    }
}

/// One process of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) boot: BootId,
    pub(crate) run: RunId,
}

/// What a node says of itself and its data directory with every message to another one. A real one says it once for
/// each connection, and then its position only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) identity: Identity,
    pub(crate) runs: Arc<Runs>,
    pub(crate) position: Position,
    /// The run of the receiver that it has accepted.
    pub(crate) remembers: Option<RunId>,
    /// Where keys live, as far as it has heard. A real node says it only to those that have an older one.
    pub(crate) layout: Arc<Layout>,
}

/// Which request an answer belongs to, as its issuer counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Call {
    pub(crate) issuer: Address,
    /// The issuer's boot, if it is a node: answers to a dead process are dropped.
    pub(crate) boot: BootId,
    pub(crate) operation: u64,
    pub(crate) sending: Sending,
}

/// What a client wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) asked: quorate_node::Request<Key>,
    /// An earlier operation of the same client that need not be remembered any more.
    pub(crate) confirmed: Option<Confirmation>,
}

/// A coordinator's good answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Good {
    /// `token` is the version, if the level has versions.
    Read {
        siblings: Siblings,
        token: Option<Token>,
    },
    Written {
        context: Context,
    },
    Changed(Changed),
}

impl Good {
    /// As clients are told here: without receipts, and with contexts as they are.
    pub(crate) fn of(answer: quorate_node::Good) -> Result<Self, Failure> {
        use quorate_node::Good::{Decided, Read, State, Written};
        Ok(match answer {
            Read(read) => Self::Read { siblings: read.siblings, token: None },
            State { state, .. } => Self::Read { token: Some(state.token()), siblings: state.siblings },
            Written(written) => Self::Written { context: written.context },
            Decided(done) => {
                done.failure().map_or(Ok(()), Err)?;
                let seen = done.state.siblings.context().clone();
                Self::Changed(Changed { decision: done.decision, context: done.context, seen })
            }
        })
    }
}

/// What became of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Changed {
    pub(crate) decision: Decision,
    /// What the change had seen, and itself; nothing if it was found to have been decided earlier.
    pub(crate) context: Context,
    /// What its client has seen now.
    pub(crate) seen: Context,
}

/// Which operation or question an answer is for, at the node that asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Ticket {
    pub(crate) boot: BootId,
    pub(crate) number: u64,
    /// Whether anybody is to hear the answer.
    pub(crate) is_awaited: bool,
}

/// What a teller wants.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct JobCall {
    /// The teller, and which of its wishes this is.
    pub(crate) call: (u8, u64),
    pub(crate) job: Job,
    pub(crate) micros_left: u64,
}

/// Large ones are boxed: a heartbeat would be as large, and is copied several times.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Payload {
    /// From a client, or from a node that forwards.
    Call {
        call: Call,
        request: Box<Request>,
    },
    /// From a client: these operations need not be remembered any more.
    Confirmed {
        client: ClientId,
        confirmed: Vec<Confirmation>,
    },
    /// To whoever called.
    Answer {
        call: Call,
        answer: Box<Result<Good, Failure>>,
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
    /// From a task of a node.
    Question(Ticket, Question),
    /// To that task.
    Response(Ticket, Answer),
    /// From whoever scans.
    Scan(Box<PageCall>),
    /// To whoever scans, see [`PageCall::number`].
    Page((usize, u64), Box<Result<Page, Failure>>),
    /// From a teller.
    Job(Box<JobCall>),
    /// To a teller, see [`JobCall::call`].
    Did((u8, u64), Box<Result<Did, Failure>>),
    /// About keys that somebody follows.
    Watching(Watching),
    /// The connection to the sender broke.
    Broken,
    /// I live, and my wall clock shows this; `hears_you`: and I have heard you lately.
    Heartbeat {
        hears_you: bool,
        wall_ms: u64,
    },
    /// I accept your data directory.
    Vouch,
    /// Your data directory lacks what I was told it holds.
    NotYou {
        yours: Identity,
    },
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

    /// Whether the network never repeats it. Whoever sends a request again says so, as with a real connection.
    pub(crate) fn is_sent_once(&self) -> bool {
        matches!(
            self,
            Self::Call { .. } | Self::Job(_) | Self::Question(_, Question::Propose(_)) | Self::Heartbeat { .. }
        )
    }

    /// Whether nodes send it of themselves, so often that no trace shows it.
    pub(crate) fn is_routine(&self) -> bool {
        let compares = matches!(
            self,
            Self::Question(_, Question::Sums(_) | Question::Keys(..))
                | Self::Response(_, Answer::Keys(_) | Answer::Refused(_))
        );
        compares || matches!(self, Self::Vouch) || self.repeats_itself()
    }

    /// Whether it says nothing new: that a node lives, that two still compare what they hold, or what all are told.
    pub(crate) fn repeats_itself(&self) -> bool {
        match self {
            Self::Heartbeat { .. }
            | Self::Question(_, Question::Ping | Question::Purged | Question::Taken(_) | Question::Store(_))
            | Self::Response(_, Answer::Done | Answer::Sums(_) | Answer::Purged(_)) => true,
            Self::Question(_, Question::Sums(parts)) => !matches!(parts.first(), Some(Part::Bucket(_))),
            _ => false,
        }
    }

    /// When whoever asks stops waiting. No two clocks show the same, so on its way a message says how long that is.
    pub(crate) fn deadline(&mut self) -> Option<&mut Tick> {
        match self {
            Self::Call { request, .. } => Some(&mut request.asked.deadline),
            Self::Replica { deadline, .. } => Some(deadline),
            _ => None,
        }
    }

    /// The last moment at which an eventual write may begin.
    pub(crate) fn begin_by(&mut self) -> Option<&mut Tick> {
        match self {
            Self::Call { request, .. } => match &mut request.asked.what {
                What::Write { begin_by, .. } | What::Edit { begin_by, .. } => begin_by.as_mut(),
                What::Read { .. } | What::Change { .. } | What::Own(_) => None,
            },
            _ => None,
        }
    }

    /// Whether it asks for an eventual write.
    pub(crate) fn is_eventual_write(&self) -> bool {
        let Self::Call { request, .. } = self else { return false };
        matches!(request.asked.what, What::Write { begin_by: Some(_), .. })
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
            Self::Call { call, request } => write!(f, "{request} {call}"),
            Self::Confirmed { confirmed, .. } => {
                f.write_str("confirmed")?;
                confirmed.iter().try_for_each(|confirmation| write!(f, " {}", ShownConfirmation(*confirmation)))
            }
            Self::Answer { call, answer } => match &**answer {
                Ok(good) => write!(f, "{good} {call}"),
                Err(failure) => write!(f, "failed: {}, {} {call}", failure.reason, failure.outcome),
            },
            Self::NobodyThere { call } => write!(f, "nobody there {call}"),
            Self::CallLost { call } => write!(f, "connection lost {call}"),
            Self::Replica { ticket, key, request, .. } => write!(f, "{key} {request} op={}", ticket.number),
            Self::Reply { ticket, reply } => write!(f, "{} op={}", show_reply(reply), ticket.number),
            Self::Broken => f.write_str("connection broke"),
            Self::Heartbeat { hears_you, .. } => write!(f, "beat{}", if *hears_you { "" } else { ", not hearing you" }),
            Self::Question(_, question) => f.write_str(&show_question(question)),
            Self::Response(_, answer) => f.write_str(&show_answer(answer)),
            Self::Scan(call) => {
                write!(f, "scan from {} at {}", or(call.range.after.as_deref(), "the start"), call.level)
            }
            Self::Page(_, page) => match &**page {
                Ok(page) => page.fmt(f),
                Err(failure) => write!(f, "no page: {failure}"),
            },
            Self::Job(call) => call.job.fmt(f),
            Self::Did(_, did) => match &**did {
                Ok(did) => did.fmt(f),
                Err(failure) => write!(f, "failed: {}, {}", failure.reason, failure.outcome),
            },
            Self::Watching(Watching::Ask(question, since)) => write!(f, "news? {question} since {since:?}"),
            Self::Watching(Watching::News(question, news)) => {
                write!(f, "news {question}")?;
                news.keys.iter().try_for_each(|key| write!(f, " {}", Key::named(key)))?;
                if news.is_all { Ok(()) } else { f.write_str(" and perhaps others") }
            }
            Self::Vouch => f.write_str("accepts you"),
            Self::NotYou { yours } => write!(f, "you lack what {} had", yours.node),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({}#{}.{})", self.issuer, self.operation, self.sending.0)
    }
}

fn show_reply(reply: &ReplicaReply) -> String {
    match reply {
        ReplicaReply::State { siblings } => format!("State {}", siblings.context()),
        ReplicaReply::Stored => "Stored".to_owned(),
        ReplicaReply::Chain(reply) => reply.to_string(),
        ReplicaReply::Refused(refusal) => refusal.to_string(),
    }
}

fn show_question(question: &Question) -> String {
    match question {
        Question::Ping => "ping".to_owned(),
        Question::Replica(Calls(calls)) => list(calls, |call| {
            let why = if matches!(call.request, ReplicaRequest::Replicate { .. }) { "hint" } else { "pulled" };
            format!("{} {} {why}", Key::named(&call.key), call.request)
        }),
        Question::Range(asked) => {
            let keys = list(&asked.partitions, |partition| format!("k{}", partition.0));
            format!("range {keys} from {}", or(asked.range.after.as_deref(), "the start"))
        }
        Question::Sums(_) => "compares".to_owned(),
        Question::Keys(..) => "keys?".to_owned(),
        Question::Versions(..) => "versions?".to_owned(),
        Question::Usage(_) => "usage?".to_owned(),
        Question::Purged => "purged keys?".to_owned(),
        Question::Retire(_, keys) => list(keys, |(key, deleted)| format!("{} is deleted {deleted}?", Key::named(key))),
        Question::Taken(taken) => format!("has taken what {} holds", taken.from),
        Question::Propose(proposal) => {
            let id = proposal.id.map_or(String::new(), |id| format!(" of {}", ShortId(id)));
            format!("{} {}{id}", Doing(&proposal.change), Key::named(&proposal.key.key))
        }
        Question::Finished(ids) => format!("finished {}", list(ids, |id| ShortId(*id).to_string())),
        Question::Store(layout) => format!("store {}", layout.epoch()),
    }
}

fn show_answer(answer: &Answer) -> String {
    match answer {
        Answer::Done => "done".to_owned(),
        Answer::Refused(refusal) => refusal.to_string(),
        Answer::Replica(replies) => list(replies, show_reply),
        Answer::Range(page) => {
            let keys = list(&page.keys, |held| format!("{} {}", Key::named(&held.key), held.siblings.context()));
            let refused = list(&page.refused, |(partition, why)| format!("; k{} {why}", partition.0));
            format!("holds {keys} up to {}{refused}", or(page.until.as_deref(), "the end"))
        }
        Answer::Proposed(said) => match &**said {
            Ok(said) => Shown(&said.decision).to_string(),
            Err(failure) => format!("failed: {}, {}", failure.reason, failure.outcome),
        },
        Answer::Usage(_) => "usage".to_owned(),
        Answer::Sums(_) => "sums".to_owned(),
        Answer::Keys(_) => "keys".to_owned(),
        Answer::Versions(..) => "versions".to_owned(),
        Answer::Purged(_) => "purged keys".to_owned(),
        Answer::Retire(answers) => list(answers, |retired| format!("deleted: {retired:?}")),
    }
}

fn list<T>(items: &[T], show: impl Fn(&T) -> String) -> String {
    items.iter().map(show).collect::<Vec<_>>().join(", ")
}

/// The name of a key, if there is one.
fn or(key: Option<&[u8]>, otherwise: &str) -> String {
    key.map_or(otherwise.to_owned(), |key| Key::named(key).to_string())
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { asked: quorate_node::Request { key, level, what, .. }, confirmed } = self;
        if let Some(confirmation) = confirmed {
            write!(f, "confirmed {}, ", ShownConfirmation(*confirmation))?;
        }
        match what {
            What::Read { .. } => write!(f, "get {key} at {level}"),
            What::Own(change) => write!(f, "{} {key}", Doing(change)),
            What::Write { body: Body::Tombstone, attempt, seen, .. } => {
                write!(f, "delete {key} at {level}{}{}", Retry(*attempt), Saw(seen))
            }
            What::Write { body, attempt, seen, .. } => {
                write!(f, "put {key} {} at {level}{}{}", Putting(body), Retry(*attempt), Saw(seen))
            }
            What::Edit { attempt, command, .. } => write!(f, "{command:?} {key} at {level}{}", Retry(*attempt)),
            What::Change { attempt, change, .. } => write!(f, "{} {key} at {level}{}", Doing(change), Retry(*attempt)),
        }
    }
}

/// An operation's place on its lane.
struct ShownConfirmation(Confirmation);

impl fmt::Display for ShownConfirmation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.lane, self.0.seq)
    }
}

/// A value, and whether it expires.
struct Putting<'a>(&'a Body);

impl fmt::Display for Putting<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.value().map_or(&[][..], |value| value).escape_ascii())?;
        if self.0.expires_ms().is_some() { f.write_str(" for a while") } else { Ok(()) }
    }
}

struct Doing<'a>(&'a chain::Change);

impl fmt::Display for Doing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            chain::Change::Identity => f.write_str("settle what there is of"),
            chain::Change::Settle => f.write_str("settle"),
            chain::Change::Vote(..) => f.write_str("vote"),
            chain::Change::Poll => f.write_str("poll"),
            chain::Change::Outcome { is_committed } => f.write_str(if *is_committed { "commit" } else { "abort" }),
            chain::Change::Modify(Function::Log(change)) => write!(f, "{change:?}"),
            chain::Change::Modify(Function::Edit(commands)) => write!(f, "{commands:?}"),
            chain::Change::Fenced { fence, change } => write!(f, "{} under {fence}", Self(change)),
            chain::Change::End { .. } => f.write_str("end the chain of"),
            chain::Change::Write(Body::Tombstone) => f.write_str("delete"),
            chain::Change::Write(body) => write!(f, "put {}", Putting(body)),
            chain::Change::Cas { expect, body } => {
                match expect {
                    Expect::Token(token) => write!(f, "cas {token}")?,
                    Expect::Absent => f.write_str("cas absent")?,
                    Expect::Value(value) => write!(f, "cas {}", value.escape_ascii())?,
                }
                match body {
                    body @ (Body::Value(_) | Body::Expiring { .. } | Body::Typed(_)) => {
                        write!(f, " to {}", Putting(body))
                    }
                    Body::Tombstone => f.write_str(" to absent"),
                }
            }
            chain::Change::Modify(Function::Increment(by)) => write!(f, "increment by {by}"),
            chain::Change::Modify(Function::Append(tail)) => write!(f, "append {}", tail.escape_ascii()),
            chain::Change::Modify(Function::SetIfGreater(than)) => write!(f, "set if greater {than}"),
            chain::Change::Modify(Function::Expire(None)) => f.write_str("persist"),
            chain::Change::Modify(Function::Expire(Some(_))) => f.write_str("expire"),
        }
    }
}

struct Retry(Attempt);

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_retry() { write!(f, ", attempt {}", self.0.0) } else { Ok(()) }
    }
}

struct Saw<'a>(&'a Seen);

impl fmt::Display for Saw<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Seen::Context(context) => write!(f, " having seen {context}"),
            Seen::Blind => f.write_str(" blindly"),
            Seen::Nothing => f.write_str(" beside all others"),
        }
    }
}

impl fmt::Display for Good {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { siblings, token } => {
                let visible = siblings.visible();
                f.write_str(if visible.is_empty() { "holds nothing" } else { "holds" })?;
                for (dot, version) in visible {
                    let value = version.value().map(|value| value.escape_ascii().to_string()).unwrap_or_default();
                    write!(f, " {value} ({dot})")?;
                }
                write!(f, " {}", siblings.context())?;
                token.map_or(Ok(()), |token| write!(f, " version {token}"))
            }
            Self::Written { context } => write!(f, "written {context}"),
            Self::Changed(changed) => changed.fmt(f),
        }
    }
}

impl fmt::Display for Changed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Shown(&self.decision).fmt(f)
    }
}

struct Shown<'a>(&'a Decision);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Decision::Voted { token, .. } => write!(f, "yes, for version {token}"),
            Decision::Applied { token, result } => {
                write!(f, "applied, version {token}")?;
                result.as_ref().map_or(Ok(()), |result| write!(f, ", result {}", result.escape_ascii()))
            }
            Decision::Conflict { token, current, recorded } => {
                write!(f, "conflict{} at version {token}", if *recorded { "" } else { ", unrecorded," })?;
                let current = current.as_deref().unwrap_or_default();
                current.iter().try_for_each(|value| write!(f, " {}", value.escape_ascii()))
            }
            Decision::Inapplicable { why, .. } => why.fmt(f),
            Decision::Settled => f.write_str("settled"),
            Decision::Superseded => f.write_str("superseded"),
            Decision::TooOld { .. } => f.write_str("too old"),
            Decision::TooNew => f.write_str("too new"),
            Decision::Crowded => f.write_str("crowded"),
        }
    }
}
