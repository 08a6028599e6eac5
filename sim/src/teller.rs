//! Tellers: clients that run transactions, use a log, or change collections.
//!
//! Each is an `async` function that waits for its [`Desk`]. It sends a request again, to any node, if no answer comes.

mod accounts;
mod log;
mod types;

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use quorate_node::outcome::OutcomeReply;
use quorate_node::tasks::commit::{Commit, Resolution};
use quorate_node::{Good, Request, What};
use quorate_protocol::chain::Token;
use quorate_protocol::chain::votes::{KeyName, Part, Transaction};
use quorate_protocol::outcome::{Failure, Outcome, Reason};
use quorate_protocol::session::lanes::Lanes;
use quorate_protocol::{Attempt, ClientId, Context, Level, OpId, Siblings, Tick};
use quorate_ring::NodeId;

pub(crate) use self::accounts::Accounts;
pub(crate) use self::log::Logged;
pub(crate) use self::types::Typed;
use crate::driver::WALL_BEGIN_MS;
use crate::message::{BUCKET, Key};
use crate::options::{Options, Traffic};
use crate::random::Random;

/// How often a request is sent at most.
const SENDINGS_MAX: u32 = 3;

/// What a teller asks of a node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Job {
    Commit(Commit),
    Settle(Arc<Transaction>),
    /// An operation on one key. Its deadline is that of the job.
    Plain(Request<Key>),
}

/// What the node answers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Did {
    Commit(Resolution),
    Settle(OutcomeReply),
    Plain(Good),
}

/// What a teller waits for.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a teller has few, and nearly all are jobs")]
pub(crate) enum Wish {
    Answer(Job),
    Pause(u64),
}

/// All that tellers have done and seen.
#[derive(Debug, Default)]
pub(crate) struct Books {
    pub(crate) accounts: Accounts,
    pub(crate) log: Logged,
    pub(crate) types: Typed,
    /// Operations that are still to be begun.
    pub(crate) left: u32,
}

/// Where a teller and the world meet.
#[derive(Debug)]
pub(crate) struct Desk {
    pub(crate) now: Tick,
    pub(crate) wish: Option<Wish>,
    /// What came of it: none in there if only time has passed.
    pub(crate) heard: Option<Option<Result<Did, Failure>>>,
    pub(crate) random: Random,
    /// The only node to ask.
    pub(crate) via: Option<NodeId>,
    lanes: Lanes,
    /// Keys take earlier names for old.
    after_ms: u64,
    values: u64,
}

/// A teller.
#[derive(Clone, Debug)]
pub(crate) struct Teller {
    number: u8,
    options: Rc<Options>,
    pub(crate) desk: Rc<RefCell<Desk>>,
    books: Rc<RefCell<Books>>,
}

/// What is known of a request after its last sending.
type Ending = Result<Did, Outcome>;

impl Teller {
    pub(crate) fn new(number: u8, options: &Rc<Options>, books: &Rc<RefCell<Books>>) -> Self {
        let lanes = Lanes::new(ClientId(1_000 + u128::from(number)), options.core);
        let random = options.random_of("teller", number.into());
        let desk = Desk { now: Tick(0), wish: None, heard: None, random, via: None, lanes, after_ms: 0, values: 0 };
        Self { number, options: Rc::clone(options), desk: Rc::new(RefCell::new(desk)), books: Rc::clone(books) }
    }

    /// Works until `end`, while operations are left.
    pub(crate) fn work(self, end: Tick) -> LocalBoxFuture<'static, ()> {
        let work = async move {
            while self.now() < end && self.books.borrow().left > 0 {
                self.books.borrow_mut().left -= 1;
                match self.options.traffic {
                    Traffic::Log => self.use_log().await,
                    Traffic::Types => self.use_types().await,
                    _ => self.use_accounts().await,
                }
                let is_hurried = self.draw(|random| random.chance(self.options.client.burst_permille));
                let longest = if self.options.traffic.only_counts(self.options.seed) { 300_000 } else { 1_500_000 };
                self.wait(Wish::Pause(if is_hurried { 0 } else { self.draw(|random| random.below(longest)) })).await;
            }
        };
        work.boxed_local()
    }

    /// Looks at everything, once nothing is wrong any more.
    pub(crate) fn audit(self) -> LocalBoxFuture<'static, ()> {
        let audit = async move {
            match self.options.traffic {
                Traffic::Log => self.audit_log().await,
                Traffic::Types => self.audit_types().await,
                _ => self.audit_accounts().await,
            }
        };
        audit.boxed_local()
    }

    fn now(&self) -> Tick {
        self.desk.borrow().now
    }

    fn draw<T>(&self, draw: impl FnOnce(&mut Random) -> T) -> T {
        draw(&mut self.desk.borrow_mut().random)
    }

    /// A value that nobody else writes.
    fn value(&self) -> Bytes {
        let mut desk = self.desk.borrow_mut();
        desk.values += 1;
        format!("t{}.{}", self.number, desk.values).into()
    }

    async fn wait(&self, wish: Wish) -> Option<Result<Did, Failure>> {
        self.desk.borrow_mut().wish = Some(wish);
        poll_fn(|_| self.desk.borrow_mut().heard.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn name(&self) -> OpId {
        let desk = &mut *self.desk.borrow_mut();
        let now_ms = desk.after_ms.max(WALL_BEGIN_MS + desk.now.0 / 1_000);
        desk.lanes.issue(b"", now_ms).expect("few operations take few lanes")
    }

    /// Sends a request until it is answered.
    async fn send(&self, op: Option<OpId>, job: impl Fn(Attempt) -> Job) -> Ending {
        let (mut attempt, mut answer) = (Attempt(0), None);
        for _ in 0..SENDINGS_MAX {
            let job = job(attempt);
            if let Job::Plain(Request { what: What::Edit { command, .. }, .. }) = &job
                && attempt.is_retry()
                && !command.is_repeatable()
            {
                break;
            }
            let heard = self.wait(Wish::Answer(job)).await;
            let failure = match heard {
                Some(Ok(Did::Plain(Good::Decided(done)))) if done.failure().is_some() => done.failure(),
                Some(Ok(did)) => {
                    answer = Some(did);
                    break;
                }
                Some(Err(failure)) => Some(failure),
                None => None,
            };
            if failure.as_ref().is_none_or(|failure| failure.outcome == Outcome::Unknown) {
                attempt = attempt.next();
            }
            if let Some(Failure { reason: Reason::OpIdTooOld { horizon_ms }, .. }) = failure {
                self.desk.borrow_mut().after_ms = horizon_ms + 1;
                break;
            }
        }
        // The real client leaves the lane of an unknown outcome alone. Going on along it is allowed, and harder.
        op.inspect(|op| self.desk.borrow_mut().lanes.release(op));
        answer.ok_or(if attempt.is_retry() { Outcome::Unknown } else { Outcome::NotApplied })
    }

    async fn plain(&self, key: Key, level: Level, op: Option<OpId>, what: impl Fn(Attempt) -> What) -> Ending {
        self.send(op, |attempt| Job::Plain(Request { key, level, deadline: Tick(0), what: what(attempt) })).await
    }

    /// The versions of a key, and at `linearizable` its token.
    async fn get(&self, key: Key, level: Level) -> Result<(Siblings, Token), Outcome> {
        match self.plain(key, level, None, |_| What::Read { seen: Context::empty() }).await? {
            Did::Plain(Good::Read(read)) => Ok((read.siblings, Token::default())),
            Did::Plain(Good::State { state, .. }) => Ok((state.siblings.clone(), state.token())),
            did => unreachable!("{did:?} answers no read"),
        }
    }

    /// Commits a transaction. If nobody says what became of it, it may ask.
    async fn commit(&self, id: OpId, parts: &[(Key, Part)]) -> Ending {
        let keys = parts.iter().map(|(key, _)| name_of(*key)).collect();
        let transaction = Arc::new(Transaction { id, since_ms: id.issued_ms, keys });
        let parts: Vec<Part> = parts.iter().map(|(_, part)| part.clone()).collect();
        let job =
            |attempt| Job::Commit(Commit { transaction: Arc::clone(&transaction), parts: parts.clone(), attempt });
        let ending = self.send(Some(id), job).await;
        let writes = parts.iter().any(|part| part.update.is_some());
        if ending == Err(Outcome::Unknown) && writes && self.draw(|random| random.chance(500)) {
            return self.send(None, |_| Job::Settle(Arc::clone(&transaction))).await.or(ending);
        }
        ending
    }
}

fn name_of(key: Key) -> KeyName {
    KeyName { bucket: BUCKET, key: Bytes::copy_from_slice(key.stored().key()) }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn values(siblings: &Siblings) -> Vec<Bytes> {
    siblings.visible().into_iter().filter_map(|(_, version)| version.value().cloned()).collect()
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Commit(Commit { transaction, parts, attempt }) => {
                write!(f, "commit {} try {}:", ShortId(transaction.id), attempt.0)?;
                let mut parts = transaction.keys.iter().zip(parts);
                parts.try_for_each(|(name, part)| write!(f, " {} {}", Key::named(&name.key), ShownPart(part)))
            }
            Self::Settle(transaction) => write!(f, "settle {}", ShortId(transaction.id)),
            Self::Plain(asked) => crate::message::Request { asked: asked.clone(), confirmed: None }.fmt(f),
        }
    }
}

impl fmt::Display for Did {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Commit(Resolution::Committed(_)) => f.write_str("committed"),
            Self::Commit(Resolution::Aborted(why)) => write!(f, "aborted: {why:?}"),
            Self::Settle(fate) => write!(f, "{fate:?}"),
            Self::Plain(good) => match crate::message::Good::of(good.clone()) {
                Ok(good) => good.fmt(f),
                Err(failure) => failure.reason.fmt(f),
            },
        }
    }
}

/// A transaction in a trace: its teller, its lane, and its place on that.
pub(crate) struct ShortId(pub(crate) OpId);

impl fmt::Display for ShortId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}.{}.{}", self.0.client.0 % 1_000, self.0.lane, self.0.seq)
    }
}

struct ShownPart<'a>(&'a Part);

impl fmt::Display for ShownPart<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (&self.0.expect, &self.0.update) {
            (None, None) => "get",
            (Some(_), None) => "check",
            (None, Some(_)) => "change",
            (Some(_), Some(_)) => "check and change",
        })
    }
}
