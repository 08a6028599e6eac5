//! Pinning: gives an absent key a token that every later write changes.
//!
//! A key without a Paxos register has the zero token. It has that token again after a write and a delete were purged,
//! so comparing two zero tokens could miss a write. Pinning creates the register, by settling an unused operation id.
//! The key is not purged while the register lasts, and no later register has the same tokens.

use quorate_protocol::{Level, paxos};

use crate::bucket::Bucket;
use crate::error::{Error, Subject, Verb};
use crate::kv::token::Token;
use crate::operation::operation;

impl Bucket {
    /// Reads a token that stays the key's only while nobody writes, even if the key is absent.
    ///
    /// The token of an absent key also lapses ten minutes after the key's last operation.
    ///
    /// # Errors
    /// No majority has answered, or the key is absent and the caller may not write it.
    pub async fn pin(&self, key: impl AsRef<[u8]>) -> Result<Token, Error> {
        let key = key.as_ref();
        let token = self.token(key).await?;
        if token != paxos::Token::default().into() {
            return Ok(token);
        }
        let issued = self.inner.lanes.lock().issue(key, self.inner.now_ms());
        let op = issued.map_err(|source| {
            let operation = operation(Verb::Get, Subject::Key(key.to_vec().into()), &self.name, None);
            Error::TooManyWrites { operation: Box::new(operation), source }
        })?;
        self.inner.lanes.lock().release(&op);
        self.outcome(key, op).settle().await.map_err(as_read)?;
        self.token(key).await
    }

    /// Reads a key's token, without its entries.
    ///
    /// # Errors
    /// No majority has answered.
    pub async fn token(&self, key: impl AsRef<[u8]>) -> Result<Token, Error> {
        let answered = self.query(key, Vec::new()).at_level(Level::Linearizable).await?;
        Ok(answered.read.token().expect("a linearizable read has a token"))
    }
}

/// No write has that operation id, so there is no outcome to doubt.
fn as_read(mut error: Error) -> Error {
    if let Error::Failed { outcome, .. } | Error::TimedOut { outcome, .. } | Error::Lost { outcome, .. } = &mut error {
        *outcome = quorate_protocol::Outcome::NotApplied;
    }
    if let Error::Failed { operation, .. }
    | Error::TimedOut { operation, .. }
    | Error::Lost { operation, .. }
    | Error::Invalid { operation, .. }
    | Error::Unreachable { operation, .. } = &mut error
    {
        (operation.verb, operation.op, operation.was_sent_before) = (Verb::Get, None, false);
    }
    error
}
