//! Collections (CRDTs): hashes, sets, sorted sets and lists.
//!
//! **Promise.** At `linearizable` they behave as on one server. Below it, concurrent changes merge and leave no
//! siblings, and a change returns what its coordinator knew. There the client does not retry a removal, a push or an
//! increment that may have been applied: it reports the outcome as unknown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::api::collection::{Collection, Command, Counter, End, Kind, Only, score, score_text, span};
use quorate_protocol::api::failure::Reason;
use quorate_protocol::paxos::state::{Inapplicable, number};
use quorate_protocol::{Level, Scope};

use crate::error::{Error, Verb};
use crate::kv::get::Get;
use crate::kv::value::IntoBytes;
use crate::kv::write::Write;
use crate::operation::Target;

/// Fields with values. Of a field that was set on two sides of a partition, the newer value is shown.
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let cart = kv.hash("cart:7").level(quorate_client::Level::One);
/// cart.set("milk", 1).await?;
/// println!("{:?}", cart.all().await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Hash(pub(crate) Target);

/// Members. An add wins over a removal that had not seen it.
#[derive(Clone, Debug)]
pub struct Set(pub(crate) Target);

/// Members in the order of their scores. It merges as a [`Hash`](struct@Hash) from member to score.
#[derive(Clone, Debug)]
pub struct SortedSet(pub(crate) Target);

/// Values in an order. What two sides of a partition have pushed is in the same order everywhere.
#[derive(Clone, Debug)]
pub struct List(pub(crate) Target);

macro_rules! collections {
    ($($kind:ident),*) => {$(
        impl $kind {
            /// The level, instead of the client's or the bucket's.
            #[must_use]
            pub fn level(mut self, level: Level) -> Self {
                self.0.settings.level = Some(level);
                self
            }

            /// Among which replicas `quorum` needs its majority.
            #[must_use]
            pub fn scope(mut self, scope: Scope) -> Self {
                self.0.settings.scope = scope;
                self
            }

            /// How many entries it has. An absent key has none.
            ///
            /// # Errors
            /// As for every read and write; also if the key holds another type.
            pub async fn len(&self) -> Result<usize, Error> {
                Ok(self.read().await?.entries().len())
            }

            /// Whether it has no entries.
            pub async fn is_empty(&self) -> Result<bool, Error> {
                Ok(self.len().await? == 0)
            }

            async fn read(&self) -> Result<Collection, Error> {
                self.0.collection(Kind::$kind).await
            }
        }
    )*};
}

collections!(Hash, Set, SortedSet, List);

impl Hash {
    /// Sets a field. Gives whether it is new.
    pub async fn set(&self, field: impl IntoBytes, value: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.set_many([(field, value)]).await? > 0)
    }

    /// Sets several fields in one operation. Gives how many are new.
    pub async fn set_many(
        &self,
        pairs: impl IntoIterator<Item = (impl IntoBytes, impl IntoBytes)>,
    ) -> Result<i64, Error> {
        let words = pairs.into_iter().flat_map(|(field, value)| [field.into_bytes(), value.into_bytes()]);
        self.0.count(Command::put(Kind::Hash, words.collect())).await
    }

    /// Sets a field if it is not there, and gives whether it did. Linearizable.
    pub async fn set_if_absent(&self, field: impl IntoBytes, value: impl IntoBytes) -> Result<bool, Error> {
        let (words, only) =
            (vec![field.into_bytes(), value.into_bytes()], Only { if_present: Some(false), toward: None });
        Ok(self.0.count(Command::Put { kind: Kind::Hash, words, only, counts_changed: false }).await? > 0)
    }

    /// Adds to the number in a field, and gives the sum. Linearizable, unless the bucket has `counts = "merge"`.
    pub async fn incr(&self, field: impl IntoBytes, by: i64) -> Result<i64, Error> {
        self.0.count(Command::Add(Counter::Field(field.into_bytes()), by)).await
    }

    /// Removes a field. Gives whether it was there.
    pub async fn remove(&self, field: impl IntoBytes) -> Result<bool, Error> {
        self.0.remove(Kind::Hash, field.into_bytes()).await
    }

    /// The value of a field.
    pub async fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        Ok(self.read().await?.find(field.as_ref()).map(|entry| entry[1].clone()))
    }

    /// All fields with their values.
    pub async fn all(&self) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        Ok(self.read().await?.entries().map(|entry| (entry[0].clone(), entry[1].clone())).collect())
    }
}

impl Set {
    /// Adds a member. Gives whether it is new.
    pub async fn add(&self, member: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.add_many([member]).await? > 0)
    }

    /// Adds several members in one operation. Gives how many are new.
    pub async fn add_many(&self, members: impl IntoIterator<Item = impl IntoBytes>) -> Result<i64, Error> {
        self.0.count(Command::put(Kind::Set, members.into_iter().map(IntoBytes::into_bytes).collect())).await
    }

    /// Removes a member. Gives whether it was there.
    pub async fn remove(&self, member: impl IntoBytes) -> Result<bool, Error> {
        self.0.remove(Kind::Set, member.into_bytes()).await
    }

    /// Takes out any member. Linearizable.
    pub async fn pop(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.0.pop(Kind::Set, End::Front).await?.words.pop())
    }

    /// Whether it has a member.
    pub async fn contains(&self, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(self.read().await?.find(member.as_ref()).is_some())
    }

    /// All members.
    pub async fn members(&self) -> Result<BTreeSet<Bytes>, Error> {
        Ok(self.read().await?.words.into_iter().collect())
    }
}

impl SortedSet {
    /// Adds a member, or gives it another score. Gives whether it is new.
    pub async fn add(&self, member: impl IntoBytes, score: f64) -> Result<bool, Error> {
        Ok(self.0.count(Command::put(Kind::SortedSet, vec![member.into_bytes(), score_text(score)])).await? > 0)
    }

    /// Adds to a score, and gives the sum. Linearizable, unless the number is whole and the bucket has
    /// `counts = "merge"`.
    pub async fn incr(&self, member: impl IntoBytes, by: f64) -> Result<f64, Error> {
        self.0.edit(Command::add_score(member.into_bytes(), by), |sum| score(sum)).await
    }

    /// Removes a member. Gives whether it was there.
    pub async fn remove(&self, member: impl IntoBytes) -> Result<bool, Error> {
        self.0.remove(Kind::SortedSet, member.into_bytes()).await
    }

    /// Takes out the member with the lowest score, or with the highest. Linearizable.
    pub async fn pop(&self, end: End) -> Result<Option<(Bytes, f64)>, Error> {
        Ok(self.0.pop(Kind::SortedSet, end).await?.entries().next().map(scored))
    }

    /// The score of a member.
    pub async fn score(&self, member: impl AsRef<[u8]>) -> Result<Option<f64>, Error> {
        Ok(self.read().await?.find(member.as_ref()).map(|entry| scored(entry).1))
    }

    /// The members of these ranks, both included, the lowest score first. The last has the rank -1.
    pub async fn range(&self, first: i64, last: i64) -> Result<Vec<(Bytes, f64)>, Error> {
        let all = self.read().await?;
        let ranks = span(first, last, all.entries().len());
        Ok(all.entries().take(ranks.end).skip(ranks.start).map(scored).collect())
    }
}

fn scored(entry: &[Bytes]) -> (Bytes, f64) {
    (entry[0].clone(), score(&entry[1]).expect("a sorted set that was read has scores"))
}

impl List {
    /// Adds a value at one end. Gives the new length.
    pub async fn push(&self, end: End, value: impl IntoBytes) -> Result<i64, Error> {
        self.0.count(Command::Push(end, vec![value.into_bytes()])).await
    }

    /// Takes out the value at one end. Linearizable.
    pub async fn pop(&self, end: End) -> Result<Option<Bytes>, Error> {
        Ok(self.0.pop(Kind::List, end).await?.words.pop())
    }

    /// Replaces the value at an index. Linearizable.
    pub async fn set(&self, index: i64, value: impl IntoBytes) -> Result<(), Error> {
        self.0.edit(Command::Set(index, value.into_bytes()), |_| Some(())).await
    }

    /// Keeps only what [`List::range`] gives.
    pub async fn trim(&self, first: i64, last: i64) -> Result<(), Error> {
        self.0.edit(Command::Trim(first, last), |_| Some(())).await
    }

    /// The values at these indexes, both included. The last has the index -1.
    pub async fn range(&self, first: i64, last: i64) -> Result<Vec<Bytes>, Error> {
        let values = self.read().await?.words;
        Ok(values[span(first, last, values.len())].to_vec())
    }
}

impl Target {
    async fn collection(&self, kind: Kind) -> Result<Collection, Error> {
        let read = Get::new(self.clone()).await?;
        let Some(newest) = read.siblings().last() else { return Ok(Collection { kind, words: Vec::new() }) };
        let wrong_type = || self.invalid(Verb::Get, None, Reason::Inapplicable { why: Inapplicable::WrongType });
        newest.collection().filter(|found| found.kind == kind).ok_or_else(wrong_type)
    }

    async fn edit<T>(&self, command: Command, read: impl FnOnce(&Bytes) -> Option<T>) -> Result<T, Error> {
        let written = Write::edit(self.clone(), command).await?;
        written.result().and_then(read).ok_or_else(|| Error::Unreadable {
            operation: self.operation(Verb::Edit, None, Some(written.op())),
            coordinator: written.receipt().coordinator,
        })
    }

    async fn count(&self, command: Command) -> Result<i64, Error> {
        self.edit(command, |result| number(result).ok()).await
    }

    async fn remove(&self, kind: Kind, name: Bytes) -> Result<bool, Error> {
        Ok(self.count(Command::Remove { kind, names: vec![name] }).await? > 0)
    }

    async fn pop(&self, kind: Kind, end: End) -> Result<Collection, Error> {
        self.edit(Command::Pop { kind, end, count: 1, seed: rand::random() }, |taken| Collection::read(kind, taken))
            .await
    }
}
