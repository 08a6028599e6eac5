//! A transaction's private copy of a large collection, whose entries are stored in pages.
//!
//! The node keeps the copy, of the version that the transaction has read. Each query or command of the transaction runs
//! on that copy at once.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{Inapplicable, Level, Token};
use quorate_protocol::BucketId;
use quorate_protocol::api::collection::query::Step;
use quorate_protocol::replica::Refusal::TooLarge;
use quorate_rpc::kv::ReadRequest;
use quorate_server::{Draft, Reservation};

use super::changes::TOO_MUCH;
use super::trial::Tried;
use crate::redis::engine::Gateway;
use crate::redis::resp::Error;

const READ_MICROS: u64 = 2_000_000;

/// A transaction's private copy of a large collection. Unless the copy is given, the draft reads it on first use.
pub(crate) struct PagedCopy {
    gateway: Arc<Gateway>,
    name: (BucketId, Bytes),
    /// The version that the caller has read, with its own rights. Without one, the first step deletes the key.
    token: Option<Token>,
    shows_newest: bool,
    pub(crate) copy: Option<Draft>,
    memory: Reservation,
    /// The failure that has made the draft's answers invalid, if any.
    pub(crate) failure: Option<Error>,
}

impl PagedCopy {
    pub(crate) fn new(
        gateway: &Arc<Gateway>,
        name: (BucketId, Bytes),
        token: Option<Token>,
        shows_newest: bool,
    ) -> Self {
        let gateway = Arc::clone(gateway);
        Self { gateway, name, token, shows_newest, copy: None, memory: Reservation::default(), failure: None }
    }

    /// Returns a second draft of the same version. This draft must already have its private copy.
    pub(crate) fn fork(&self) -> Self {
        let copy = self.copy.as_ref().map(|copy| self.gateway.node.fork(copy));
        Self { copy, ..Self::new(&self.gateway, self.name.clone(), self.token, self.shows_newest) }
    }

    /// Blocks the thread while pages are fetched.
    pub(crate) fn take(&mut self, step: &Step) -> Tried {
        if self.failure.is_none() {
            match Arc::clone(&self.gateway).block_on(self.try_take(step)).and_then(|taken| taken) {
                Ok(tried) => return tried,
                Err(abort) => self.failure = Some(abort),
            }
        }
        Err(Inapplicable::TooLong)
    }

    async fn try_take(&mut self, step: &Step) -> Result<Tried, Error> {
        let Self { gateway, name: (bucket, key), .. } = self;
        let copy = match &mut self.copy {
            Some(copy) => copy,
            none => {
                let level = Some(Level::Linearizable);
                let read = gateway.node.draft(ReadRequest {
                    bucket: *bucket,
                    key: key.clone(),
                    level,
                    seen: None,
                    micros_left: READ_MICROS,
                    shows_newest: self.shows_newest,
                });
                let is_same = |copy: &Draft| self.token.is_none() || self.token == copy.token.map(Token::from);
                none.insert(read.await.ok().filter(is_same).ok_or(Error::Contended)?)
            }
        };
        let tried = gateway.node.take_step(copy, step).await;
        self.memory = Reservation::default();
        self.memory = gateway.reserve_memory(copy.bytes())?;
        tried.map_err(|refusal| if refusal == TooLarge { TOO_MUCH } else { Error::Contended })
    }
}

impl fmt::Debug for PagedCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}
