//! Collection reads: a query, and how what it finds becomes a reply.
//!
//! A reply that lists entries is streamed if it has several pages. They all come from one version of the key.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::unfold;
use quorate_client::{Bucket, Entries, Reason};
use quorate_protocol::api::collection::query::{Found, Query};

use super::streams::unless_stream;
use crate::redis::engine::Cell;
use crate::redis::resp::{Answer, Error, REPLY_BYTES_MAX, Reply, Rest, WORD_BYTES};

const TOO_MANY: Error = Error::invalid(
    "the answer would be larger than 32 MiB: page with HSCAN, SSCAN or ZSCAN, or ask for less at a time",
);

pub(crate) type Asked = Result<Read, Error>;

pub(crate) struct Read(pub(crate) Query, pub(crate) Shown);

#[derive(Clone, Copy)]
pub(crate) enum Shown {
    /// A list that is made of the words of entries, with equally many items for each.
    Entries(fn(Vec<Bytes>) -> Reply),
    /// A function of all that was found, and of the command's arguments.
    With(fn(Found, &[Bytes]) -> Answer),
}

/// A read whose first page has come.
pub(crate) struct Begun {
    found: Found,
    pages: Entries,
    shown: Shown,
    /// The words of one entry.
    width: usize,
}

impl Shown {
    fn reply(self, found: Found, args: &[Bytes]) -> Answer {
        match self {
            Self::Entries(list) => Ok(list(found.words)),
            Self::With(reply) => reply(found, args),
        }
    }
}

impl Read {
    pub(crate) fn of(self, cell: &mut Cell, args: &[Bytes]) -> Answer {
        self.1.reply(unless_stream(cell.query(self.0)?)?, args)
    }

    pub(crate) async fn begin(self, bucket: &Bucket, key: &[u8]) -> Result<Begun, Error> {
        let (width, mut pages) = (self.0.kind.width(), bucket.entries(key, self.0));
        let found = pages.next().await.expect("there is a first page").map_err(|error| match error.reason() {
            Some(Reason::Inapplicable { why }) => Error::from(*why),
            _ => error.into(),
        })?;
        Ok(Begun { found: unless_stream(found)?, pages, shown: self.1, width })
    }
}

impl Begun {
    /// How many values the key has.
    pub(crate) fn siblings(&self) -> usize {
        self.pages.read().map_or(0, |read| read.siblings().len())
    }

    /// The reply in one piece. `hold` is told the memory of each page that waits for another.
    pub(crate) async fn whole(mut self, args: &[Bytes], mut hold: impl FnMut(usize)) -> Result<Reply, Error> {
        let (mut bytes, mut counted) = (0, 0);
        while self.found.rest.is_some() {
            let more = self.found.words[counted..].iter().map(|word| word.len() + WORD_BYTES / 2).sum();
            (bytes, counted) = (bytes + more, self.found.words.len());
            if bytes > REPLY_BYTES_MAX {
                return Err(TOO_MANY);
            }
            hold(more);
            let page = Box::pin(self.pages.next()).await.expect("the last page was cut")?;
            self.found.words.extend(page.words);
            self.found.rest = page.rest;
        }
        self.shown.reply(self.found, args)
    }

    /// Returns the reply, but only the first page of a list of entries. The second value streams the other pages.
    pub(crate) async fn streamed(
        self,
        args: &[Bytes],
        hold: impl FnMut(usize),
    ) -> Result<(Reply, Option<Rest>), Error> {
        let (Shown::Entries(list), Some((_, entries_left))) = (self.shown, self.found.rest) else {
            return Ok((self.whole(args, hold).await?, None));
        };
        let (entries, first) = (self.found.words.len() / self.width, list(self.found.words));
        let items = first.items().len() / entries.max(1) * entries_left as usize;
        let next = move |mut pages: Entries| async move { Some((pages.next().await?.map(|it| list(it.words)), pages)) };
        Ok((first, Some(Rest { items, pages: unfold(self.pages, next).boxed() })))
    }
}
