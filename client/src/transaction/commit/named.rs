//! Transactions with an idempotency key: each also creates a [receipt](quorate_protocol::transaction::receipt).
//!
//! A transaction that is refused leaves no receipt, so it may succeed when it is repeated.

use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::api::failure::Reason;
use quorate_protocol::client::idempotency::{self, CLAIMED, visible_receipt};
use quorate_protocol::paxos::Expect;
use quorate_protocol::transaction::receipt::{Answer, Content, Stored, is_receipt};

use super::Commit;
use crate::bucket::Bucket;
use crate::error::{Error, Operation, Verb};
use crate::operation::clock::Budget;
use crate::transaction::receipt::{content, part};
use crate::transaction::updates::Expiry;

impl Commit {
    /// Returns the transaction with the receipts of its idempotency keys. A retry gets the receipts that its id stands
    /// for, even if the upgrade was finalised in between.
    pub(super) async fn with_receipts(mut self, budget: Budget) -> Result<Self, Error> {
        let (texts, home) = (std::mem::take(&mut self.idempotency_keys), self.home(budget));
        if texts.is_empty() {
            return Ok(self);
        }
        if texts.iter().any(Bytes::is_empty) {
            return Err(self.unsupported("empty idempotency key"));
        }
        if self.sent_before.is_some() && self.has_digest {
            let hidden = self.clone().storing(texts.iter().map(|text| home.hidden_receipt(text)).collect());
            let has_other_keys = |error: Error| error.reason() == Some(&Reason::OtherKeys);
            let is_visible = hidden.keys(Verb::Commit, budget).await.is_err_and(has_other_keys);
            return Ok(if is_visible {
                self.storing(texts.iter().map(|it| visible_receipt(it)).collect())
            } else {
                hidden
            });
        }
        let mut receipts = Vec::new();
        for text in &texts {
            receipts.push(
                home.receipt_key(text).await.map_err(|it| it.into_failure_of(self.operation(Verb::Commit, None)))?,
            );
        }
        Ok(self.storing(receipts))
    }

    /// Whether a receipt of the transaction exists.
    ///
    /// # Errors
    /// The receipt is that of a transaction with other content, or could not be read.
    pub(super) async fn is_repeat(&self, budget: Budget) -> Result<bool, Error> {
        let operation = || self.operation(Verb::Commit, None);
        for receipt in &self.receipts {
            let read = self.home(budget).get(receipt).await.map_err(|error| error.into_failure_of(operation()))?;
            let Some(value) = read.values().next() else { continue };
            if is_receipt(receipt) && Stored::of(value).is_some_and(|stored| stored.content != self.content()) {
                let operation = Box::new(Operation { op: None, was_sent_before: false, ..*operation() });
                return Err(Error::IdempotencyKeyReused { operation });
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn storing(mut self, receipts: Vec<Bytes>) -> Self {
        let stored = Stored { content: self.content(), answer: Answer::Committed }.value();
        for receipt in &receipts {
            let value = if is_receipt(receipt) { stored.clone() } else { Bytes::from_static(CLAIMED) };
            let name = (Arc::clone(&self.home), receipt.clone());
            self.has_key_clash |= self.parts.insert(name, part(Expect::Absent, value)).is_some();
        }
        Self { receipts, ..self }
    }

    /// The keys that the caller changes, with the content of each change.
    fn content(&self) -> Content {
        let mut words = Vec::new();
        for ((bucket, key), (part, expiry)) in self.parts.iter().filter(|((_, key), _)| !self.receipts.contains(key)) {
            if let Some(update) = &part.update {
                let content = content::of_expiring(update, matches!(expiry, Expiry::After(_)));
                words.extend([bucket.as_bytes(), key, &content].map(<[u8]>::to_vec));
            }
        }
        idempotency::content(words)
    }

    /// The bucket of the receipts.
    fn home(&self, budget: Budget) -> Bucket {
        let Bucket { inner, settings, .. } = &self.bucket;
        Bucket { inner: Arc::clone(inner), name: Arc::clone(&self.home), settings: settings.linearizable(budget) }
    }
}
