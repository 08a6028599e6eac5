//! Simulated transaction clients, called *tellers*: they run transactions, use a log, or change collections.
//!
//! Each transaction client is an `async` function that exchanges requests and answers with the simulated world through
//! its [`Desk`]. If no answer comes, the client sends the request again, to any node.

mod accounts;
mod backup;
mod fences;
mod log;
mod types;

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use quorate_protocol::api::failure::{Failure, Outcome, Reason};
use quorate_protocol::api::message::{CommitRequest, KeyPart, SettleRequest, WriteRequest};
use quorate_protocol::client::op_ids::RequestSlots;
use quorate_protocol::paxos::{Change, Token};
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::votes::{KeyName, Part};
use quorate_protocol::{Attempt, ClientId, Level, OpId, Siblings, Tick};
use quorate_ring::NodeId;

pub(crate) use self::accounts::Accounts;
pub(crate) use self::backup::Backups;
pub(crate) use self::fences::Fences;
pub(crate) use self::log::Logged;
pub(crate) use self::types::{Scripted, Typed};
use crate::call::{Mutation, Reply, Request, values};
use crate::driver::WALL_BEGIN_MS;
use crate::message::{BUCKET, Key};
use crate::options::{Options, Traffic};
use crate::random::Random;

/// How often a request is sent at most.
const SENDINGS_MAX: u32 = 3;

/// The event that a transaction client waits for.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a teller has few, and nearly all are requests")]
pub(crate) enum Wish {
    Answer(Request),
    Pause(u64),
}

/// The record of all that the transaction clients have done and seen.
#[derive(Debug, Default)]
pub(crate) struct Books {
    pub(crate) accounts: Accounts,
    pub(crate) backups: Backups,
    pub(crate) fences: Fences,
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
    /// The result of the wait. The inner `None` means that only time has passed.
    pub(crate) heard: Option<Option<Result<Reply, Failure>>>,
    pub(crate) random: Random,
    /// The only node to ask.
    pub(crate) via: Option<NodeId>,
    lanes: RequestSlots,
    /// Keys take earlier names for old.
    after_ms: u64,
    values: u64,
    /// The last version of the lock that the teller has read.
    fence: Token,
}

/// A transaction client: it runs transactions, uses a log, or changes collections.
#[derive(Clone, Debug)]
pub(crate) struct Teller {
    number: u8,
    options: Rc<Options>,
    pub(crate) desk: Rc<RefCell<Desk>>,
    books: Rc<RefCell<Books>>,
}

/// The result of a request after its last attempt.
type Ending = Result<Reply, Outcome>;

impl Teller {
    pub(crate) fn new(number: u8, options: &Rc<Options>, books: &Rc<RefCell<Books>>) -> Self {
        let lanes = RequestSlots::new(ClientId(1_000 + u128::from(number)), options.core);
        let random = options.random_of("teller", number.into());
        let (now, fence) = (Tick(0), Token::default());
        let desk = Desk { now, wish: None, heard: None, random, via: None, lanes, after_ms: 0, values: 0, fence };
        Self { number, options: Rc::clone(options), desk: Rc::new(RefCell::new(desk)), books: Rc::clone(books) }
    }

    /// Works until `end`, while operations are left.
    pub(crate) fn work(self, end: Tick) -> LocalBoxFuture<'static, ()> {
        let work = async move {
            while self.now() < end && self.books.borrow().left > 0 {
                self.books.borrow_mut().left -= 1;
                match self.options.traffic {
                    _ if self.options.has_backups() && self.number == 1 => _ = self.back_up().await,
                    Traffic::Transactions if self.options.has_backups() => self.append().await,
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
                _ if self.options.has_backups() => self.audit_backups().await,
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

    async fn wait(&self, wish: Wish) -> Option<Result<Reply, Failure>> {
        self.desk.borrow_mut().wish = Some(wish);
        poll_fn(|_| self.desk.borrow_mut().heard.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn name(&self) -> OpId {
        let desk = &mut *self.desk.borrow_mut();
        let now_ms = desk.after_ms.max(WALL_BEGIN_MS + desk.now.0 / 1_000);
        desk.lanes.issue(b"", now_ms).expect("few operations take few lanes")
    }

    /// Sends a request until it is answered.
    async fn send(&self, op: Option<OpId>, request: impl Fn(Attempt) -> Request) -> Ending {
        let (mut attempt, mut answer) = (Attempt(0), None);
        for _ in 0..SENDINGS_MAX {
            let request = request(attempt);
            if let Request::Write(WriteRequest { edit: Some(edit), level, .. }) = &request
                && *level != Some(Level::Linearizable)
                && attempt.is_retry()
                && !edit.command.is_repeatable()
            {
                break;
            }
            let heard = self.wait(Wish::Answer(request)).await;
            let failure = match heard {
                Some(Ok(reply)) => {
                    answer = Some(reply);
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
        // The real client does not reuse a request slot after an unknown outcome. Reusing the slot is allowed, and is
        // the harder test.
        op.inspect(|op| self.desk.borrow_mut().lanes.release(op));
        answer.ok_or(if attempt.is_retry() { Outcome::Unknown } else { Outcome::NotApplied })
    }

    fn mutation(&self, key: Key, op: OpId, attempt: Attempt) -> Mutation {
        Mutation { key, op, attempt, session: None, micros_left: self.options.client.deadline_micros, confirmed: None }
    }

    /// Changes a key by consensus.
    async fn propose(&self, key: Key, op: OpId, change: &Change) -> Ending {
        self.send(Some(op), |attempt| self.mutation(key, op, attempt).change(change)).await
    }

    /// Reads a key. Returns the key's values, its token (at `linearizable`), and all its versions.
    async fn get(&self, key: Key, level: Level) -> Result<(Vec<Bytes>, Token, Siblings), Outcome> {
        match self.send(None, |_| Request::read(key, level, None, self.options.client.deadline_micros)).await? {
            Reply::Read(read, held) => Ok((values(&read.siblings), read.token.unwrap_or_default(), held)),
            reply => unreachable!("{reply:?} answers no read"),
        }
    }

    /// Commits a transaction. If no answer gives the outcome, the client may ask for the outcome.
    async fn commit(&self, id: OpId, parts: &[(Key, Part)]) -> Ending {
        let is_bulk = self.may_use_bulk() && parts.iter().all(|(_, part)| !part.is_get());
        self.commit_as(id, parts, is_bulk.then(Bulk::default)).await
    }

    /// Whether the next transaction is to be a bulk transaction. Some runs have many, and the others none.
    fn may_use_bulk(&self) -> bool {
        let has_any = self.options.random_of("bulk transactions", 0).chance(300)
            && !self.options.traffic.has_upgrade(self.options.seed);
        has_any && self.draw(|random| random.chance(700))
    }

    async fn commit_as(&self, id: OpId, parts: &[(Key, Part)], bulk: Option<Bulk>) -> Ending {
        let keys = || parts.iter().map(|(key, _)| KeyName { bucket: BUCKET, key: key.name() });
        // Some clients ask to wait until the transaction is written.
        let (until_written, micros_left) = (id.seq.is_multiple_of(8), self.options.client.deadline_micros);
        let request = |attempt| {
            let parts = keys().zip(parts).map(|(key, (_, part))| KeyPart { key, part: part.clone(), ttl_ms: None });
            let (since_ms, parts, bulk) = (id.issued_ms, parts.collect(), bulk.clone().map(Into::into));
            Request::Commit(CommitRequest {
                id,
                attempt,
                since_ms,
                parts,
                until_written,
                micros_left,
                bulk,
                shows_newest: false,
            })
        };
        let ending = self.send(Some(id), request).await;
        let writes = parts.iter().any(|(_, part)| part.update.is_some());
        if ending == Err(Outcome::Unknown) && writes && self.draw(|random| random.chance(500)) {
            let settle = |_| Request::Settle(SettleRequest { id, keys: keys().collect(), micros_left });
            return self.send(None, settle).await.or(ending);
        }
        ending
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
