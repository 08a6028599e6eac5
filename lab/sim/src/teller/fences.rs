//! Transactions with fencing tokens: a client writes with the last version of the lock that it has read.
//!
//! The [accounts](super::accounts) judge that such a transaction is atomic and serializable. This module judges:
//! - from one version of a key to the next, the fencing token never falls;
//! - a key refuses a token only after a write with a greater one. An aborted transaction leaves no token;
//! - a count that names an expiry leaves its key with that expiry.

use quorate_protocol::api::message::{Aborted, CommitReply};
use quorate_protocol::paxos::state::Inapplicable;
use quorate_protocol::paxos::{Function, Token};
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::{OpId, Tick};

use super::{Ending, Teller};
use crate::call::{Reply, ShortId};
use crate::census::Census;
use crate::driver::WALL_BEGIN_MS;
use crate::judge::Violation;
use crate::message::Key;

/// The key whose versions are the fencing tokens: whoever changes that key has taken the lock.
pub(super) const LOCK: Key = Key(0);

/// The expiry time for increments that set one: a year after the run, which no jumps of a clock reach.
const COUNTS_EXPIRE_MS: u64 = WALL_BEGIN_MS + 365 * 86_400_000;

/// One operation's write to one key, with a fencing token.
#[derive(Debug)]
struct Write {
    id: OpId,
    key: Key,
    fence: Token,
    call: Tick,
    names_expiry: bool,
    /// The time at which the client heard that this key refused the token.
    refused: Option<Tick>,
}

/// All writes with fencing tokens.
#[derive(Debug, Default)]
pub(crate) struct Fences(Vec<Write>);

impl Teller {
    /// In a run with fencing tokens, adds the client's token to an update. Some increments also get an expiry.
    pub(super) fn guard(&self, id: OpId, key: Key, update: Update) -> Update {
        if !self.options.has_fences() {
            return update;
        }
        let (update, names_expiry) = match update {
            Update::Modify(Function::Increment(by)) if self.draw(|random| random.chance(300)) => {
                (Update::Modify(Function::IncrementUntil(by, Some(COUNTS_EXPIRE_MS))), true)
            }
            update => (update, false),
        };
        let (fence, call) = (self.desk.borrow().fence, self.now());
        self.books.borrow_mut().fences.0.push(Write { id, key, fence, call, names_expiry, refused: None });
        update.fenced(fence)
    }

    /// Notes which key, if any, has refused the token of a transaction.
    pub(super) fn note_refusal(&self, id: OpId, parts: &[(Key, Part)], ending: &Ending) {
        if let Ok(Reply::Commit(CommitReply::Aborted(Aborted::Inapplicable(index, Inapplicable::LockLost)))) = ending {
            let Fences(writes) = &mut self.books.borrow_mut().fences;
            let write = writes.iter_mut().find(|write| (write.id, write.key) == (id, parts[*index].0));
            write.expect("only a key that is written checks the token").refused = Some(self.now());
        }
    }
}

impl Fences {
    /// A token that no key refuses.
    pub(super) fn greatest(&self) -> Token {
        self.0.iter().map(|write| write.fence).max().unwrap_or_default()
    }

    /// Checks the fenced writes. The census knows which writes were applied, even if their clients never heard.
    pub(crate) fn judge(&self, census: &Census) -> Vec<Violation> {
        let version = |write: &Write| Some(census.contained(write.key, &write.id)?.token);
        let mut applied = Vec::from_iter(self.0.iter().filter(|write| version(write).is_some()));
        applied.sort_by_key(|write| (write.key, version(write)));
        let late = applied.array_windows().filter_map(|&[before, after]| late(before, after));
        let refused = self.0.iter().filter_map(|write| refused_without_reason(write, &applied));
        let lasting = applied.iter().filter_map(|write| lacks_expiry(write, census));
        late.chain(refused).chain(lasting).collect()
    }
}

fn late(before: &Write, Write { id, key, fence, .. }: &Write) -> Option<Violation> {
    (before.key == *key && *fence < before.fence).then(|| {
        let (id, other, greater) = (ShortId(*id), ShortId(before.id), before.fence);
        let words = format!("{id} changed {key} with the fencing token {fence}, after {other} had with {greater}");
        Violation::new("late-holder-wrote", words)
    })
}

fn refused_without_reason(Write { id, key, fence, refused, .. }: &Write, applied: &[&Write]) -> Option<Violation> {
    let refused = (*refused)?;
    let has_reason = applied.iter().any(|other| other.key == *key && other.fence > *fence && other.call <= refused);
    (!has_reason).then(|| {
        let words = format!("{key} refused {}, and nobody has written with a greater token than {fence}", ShortId(*id));
        Violation::new("holder-refused", words)
    })
}

/// Checks that a counter has the expiry that an increment has set. Nobody puts or deletes a counter, so later
/// operations of the same round keep the expiry.
fn lacks_expiry(write: &Write, census: &Census) -> Option<Violation> {
    let state = census.state_with(write.key, &write.id).filter(|_| write.names_expiry)?;
    state.siblings.live().any(|(_, version)| version.body.expires_ms() != Some(COUNTS_EXPIRE_MS)).then(|| {
        let words = format!("{} counted {} with an expiry, and the key lacks it", ShortId(write.id), write.key);
        Violation::new("expiry-wrong", words)
    })
}
