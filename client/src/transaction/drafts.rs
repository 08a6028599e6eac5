//! Collections in a transaction: the client buffers the commands on a collection until the commit. The buffered
//! commands of a key are its *draft*.
//!
//! To answer a query or command before the commit, a node makes a linearizable read, and applies the draft to a
//! temporary copy. So the request costs only as much as the entries that it touches, and sees the transaction's own
//! changes. The commit checks the token of that read, and applies the commands.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::api::collection::query::{Answer, Step};
use quorate_protocol::api::validate::check_commands;
use quorate_protocol::transaction::votes::Update;
use quorate_rpc::kv::Paging;

use super::commit::Name;
use crate::operation::Target;
use crate::{Answered, Body, Bucket, Command, Error, Inapplicable, Level, NodeId, Reason, Token, Verb};

/// The reads of one try of a transaction, and the try's buffered commands on collections.
#[derive(Debug)]
#[cfg_attr(not(feature = "internal"), expect(unreachable_pub, reason = "only that feature exports it"))]
pub struct Drafts {
    /// The draft of each key. `None` once the try has ended.
    keys: Mutex<Option<BTreeMap<Name, KeyChanges>>>,
    /// Makes commands run one at a time, because each command must see the one before it.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
pub(super) struct KeyChanges {
    pub(super) token: Option<Token>,
    /// Two reads have found different versions.
    pub(super) has_changed: bool,
    /// The commands since the last put of the key. A delete counts as the first command.
    pub(super) commands: Vec<Command>,
    /// The transaction has given the key a plain value.
    pub(super) is_plain: bool,
    /// How often the transaction has given the key a plain value, or deleted the key.
    updates: u32,
}

impl KeyChanges {
    pub(super) fn is_edited(&self) -> bool {
        !matches!(self.commands[..], [] | [Command::Delete])
    }

    pub(super) fn saw(&mut self, token: Option<Token>) {
        self.has_changed |= self.token.is_some() && self.token != token;
        self.token = token;
    }

    pub(super) fn note(&mut self, update: &Update) {
        self.updates += 1;
        self.is_plain = !matches!(update, Update::Write(Body::Tombstone));
        if matches!(update, Update::Write(_)) {
            self.commands = vec![Command::Delete];
        }
    }
}

#[cfg_attr(not(feature = "internal"), expect(unreachable_pub, reason = "only that feature exports it"))]
impl Drafts {
    /// Creates the empty drafts for a new try.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self { keys: Some(BTreeMap::new()).into(), turn: ().into() })
    }

    /// Returns a handle to `bucket` whose collections and queries work on these drafts. The handle's other operations
    /// ignore the drafts.
    pub fn enter(self: &Arc<Self>, bucket: &Bucket) -> Bucket {
        let mut bucket = bucket.clone();
        bucket.settings.drafts = Some(Arc::clone(self));
        bucket
    }

    /// Buffers a command without a trial run.
    #[cfg(feature = "internal")]
    pub fn push(&self, bucket: &Bucket, key: &Bytes, command: Command) {
        self.with((Arc::clone(&bucket.name), key.clone()), |draft| draft.commands.push(command));
    }

    /// The version of a key that was read. None if there were several.
    #[cfg(feature = "internal")]
    pub fn token(&self, bucket: &Bucket, key: &Bytes) -> Option<Token> {
        self.with((Arc::clone(&bucket.name), key.clone()), |draft| draft.token.filter(|_| !draft.has_changed))?
    }

    /// Runs a command on trial, buffers the command, and returns its result.
    ///
    /// # Errors
    /// The key could not be read, or the command does not apply to it.
    #[cfg(feature = "internal")]
    pub async fn run(&self, bucket: &Bucket, key: &Bytes, command: Command) -> Result<Bytes, Error> {
        Ok(self.edit(&bucket.target_of(key.clone()), command).await?.0)
    }

    pub(super) fn with<T>(&self, name: Name, work: impl FnOnce(&mut KeyChanges) -> T) -> Option<T> {
        self.keys.lock().as_mut().map(|keys| work(keys.entry(name).or_default()))
    }

    pub(super) fn end(&self) -> BTreeMap<Name, KeyChanges> {
        self.keys.lock().take().unwrap_or_default()
    }

    fn of<T>(&self, target: &Target, work: impl FnOnce(&mut KeyChanges) -> T) -> Result<T, Error> {
        let ended = || Error::TransactionEnded { operation: target.operation(Verb::Edit, None, None) };
        self.with((Arc::clone(&target.bucket), target.key.clone()), work).ok_or_else(ended)
    }

    pub(crate) async fn ask(
        &self,
        target: &Target,
        steps: Vec<Step>,
        paging: Paging,
    ) -> Result<(Answered, Option<(NodeId, u64)>), Error> {
        let earlier = self.of(target, |draft| (!draft.is_plain).then(|| draft.commands.clone()))?;
        let earlier = earlier.ok_or_else(|| inapplicable(target, Inapplicable::WrongType))?;
        let (mut target, count) = (target.clone(), earlier.len());
        target.settings.level = Some(Level::Linearizable);
        let (mut answered, pin) =
            target.send_steps(earlier.into_iter().map(Step::Command).chain(steps).collect(), paging).await?;
        self.of(&target, |draft| draft.saw(answered.read.token()))?;
        answered.answers.drain(..count.min(answered.answers.len()));
        Ok((answered, pin))
    }

    /// Runs and buffers a command like `run`, and also returns the node that answered.
    pub(crate) async fn edit(&self, target: &Target, command: Command) -> Result<(Bytes, NodeId), Error> {
        let _turn = self.turn.lock().await;
        loop {
            let (updates, mut commands) = self.of(target, |draft| (draft.updates, draft.commands.clone()))?;
            commands.push(command.clone());
            check_commands(&commands).map_err(|reason| target.invalid(Verb::Edit, None, reason))?;
            let (Answered { read, mut answers }, _) =
                self.ask(target, vec![Step::Command(command.clone())], Paging::Once).await?;
            let coordinator = read.receipt().coordinator;
            let result = match answers.pop() {
                Some(Ok(Answer::Edited { result, .. })) => result,
                Some(Err(why)) => return Err(inapplicable(target, why)),
                _ => return Err(Error::Unreadable { operation: target.operation(Verb::Get, None, None), coordinator }),
            };
            // If another task has put or deleted the key meanwhile, the command comes after that.
            if self.of(target, |draft| (draft.updates == updates).then(|| draft.commands = commands))?.is_some() {
                return Ok((result, coordinator));
            }
        }
    }
}

fn inapplicable(target: &Target, why: Inapplicable) -> Error {
    target.invalid(Verb::Edit, None, Reason::Inapplicable { why })
}
