//! Collections (CRDTs): hashes, sets, sorted sets and lists.
//!
//! **Promise.** A change is linearizable, as on one server, unless the program names a weaker level or the bucket's own
//! level is weak or local. At those levels concurrent changes merge and leave no siblings, and a change returns what
//! its coordinator knew. The client then does not retry a removal, a push or an increment that may have been applied:
//! it reports the outcome as unknown.
//!
//! The cost of a read depends on the entries that it returns, and a read shows one version. Iteration holds about 1 MiB
//! at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use quorate_protocol::Level;
use quorate_protocol::api::collection::query::{Found, Query, Select, Step};
use quorate_protocol::api::collection::{Collection, Command, Counter, End, Kind, Only, score, score_text};
use quorate_protocol::limits::VALUE_BYTES_MAX;
use quorate_protocol::paxos::state::number;
use quorate_rpc::kv::Paging;

use crate::error::{Error, Verb};
use crate::kv::query::Entries;
use crate::kv::scan::Items;
use crate::kv::value::IntoBytes;
use crate::kv::write::Write;
use crate::operation::Target;
use crate::session::detached;

/// Most entries that an iteration by name asks for at a time.
const PAGE_ENTRIES: u64 = 4_096;

/// A hash: fields with values. If a field was set on both sides of a network partition, the newer value is shown.
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let cart = kv.hash("cart:7").at_level(quorate_client::Level::One);
/// cart.set("milk", 1).await?;
/// println!("{:?}", cart.all().await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Hash(pub(crate) Target);

/// A set of members. An add wins over a removal that had not seen the add.
#[derive(Clone, Debug)]
pub struct Set(pub(crate) Target);

/// A sorted set: members in the order of their scores. Concurrent changes merge as in a [`Hash`](struct@Hash) from
/// member to score.
#[derive(Clone, Debug)]
pub struct SortedSet(pub(crate) Target);

/// A list of values. Values that were pushed on two sides of a network partition have the same order on every replica.
#[derive(Clone, Debug)]
pub struct List(pub(crate) Target);

macro_rules! collections {
    ($($kind:ident),*) => {$(
        impl $kind {
            /// The level, instead of the client's or the bucket's.
            #[must_use]
            pub fn at_level(mut self, level: Level) -> Self {
                self.0.settings.set_level(level);
                self
            }

            /// Names each change through this value by the caller's own text, see [`Write::idempotency_key`]. Reads
            /// refuse that text.
            #[must_use]
            pub fn idempotency_key(mut self, text: impl AsRef<[u8]>) -> Self {
                self.0.idempotency_key = Some(Bytes::copy_from_slice(text.as_ref()));
                self
            }

            /// Returns the number of entries in the collection. An absent key has none.
            ///
            /// # Errors
            /// As for every read and write; also if the key holds another type.
            pub async fn len(&self) -> Result<usize, Error> {
                Ok(self.0.find(Query::all(Kind::$kind).counting()).await?.len as usize)
            }

            /// Returns whether the collection has no entries.
            pub async fn is_empty(&self) -> Result<bool, Error> {
                Ok(self.len().await? == 0)
            }
        }
    )*};
}

collections!(Hash, Set, SortedSet, List);

impl Hash {
    /// Sets a field. Returns whether the field is new.
    pub async fn set(&self, field: impl IntoBytes, value: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.set_many([(field, value)]).await? > 0)
    }

    /// Sets several fields in one operation. Gives how many are new.
    pub fn set_many(
        &self,
        pairs: impl IntoIterator<Item = (impl IntoBytes, impl IntoBytes)>,
    ) -> BoxFuture<'static, Result<i64, Error>> {
        let words = pairs.into_iter().flat_map(|(field, value)| [field.into_bytes(), value.into_bytes()]);
        self.0.count(Command::put(Kind::Hash, words.collect()))
    }

    /// Sets a field if the field is absent, and returns whether it was set. The operation is linearizable.
    pub async fn set_if_absent(&self, field: impl IntoBytes, value: impl IntoBytes) -> Result<bool, Error> {
        let (words, only) =
            (vec![field.into_bytes(), value.into_bytes()], Only { if_present: Some(false), toward: None });
        Ok(self.0.count(Command::Put { kind: Kind::Hash, words, only, counts_changed: false }).await? > 0)
    }

    /// Adds to the number in a field, and gives the sum. Linearizable, unless the bucket has `counts = "merge"`.
    pub async fn incr(&self, field: impl IntoBytes, by: i64) -> Result<i64, Error> {
        self.0.count(Command::Add(Counter::Field(field.into_bytes()), by)).await
    }

    /// Removes a field. Returns whether the field existed.
    pub async fn remove(&self, field: impl IntoBytes) -> Result<bool, Error> {
        self.0.remove(Kind::Hash, field.into_bytes()).await
    }

    /// The value of a field.
    pub async fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        Ok(self.0.entry(Kind::Hash, field.as_ref()).await?.pop())
    }

    /// Returns all fields with their values.
    pub async fn all(&self) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        self.0.of_one_version(Query::all(Kind::Hash), pair).try_collect().await
    }

    /// Streams the fields in order, with their values. The stream is not a snapshot, and goes on if a node is lost. A
    /// field that exists all along comes exactly once. An error ends the stream.
    pub fn stream(&self) -> Items<(Bytes, Bytes)> {
        self.0.by_name(Kind::Hash, pair)
    }
}

impl Set {
    /// Adds a member. Returns whether the member is new.
    pub async fn add(&self, member: impl IntoBytes) -> Result<bool, Error> {
        Ok(self.add_many([member]).await? > 0)
    }

    /// Adds several members in one operation. Gives how many are new.
    pub fn add_many(
        &self,
        members: impl IntoIterator<Item = impl IntoBytes>,
    ) -> BoxFuture<'static, Result<i64, Error>> {
        self.0.count(Command::put(Kind::Set, members.into_iter().map(IntoBytes::into_bytes).collect()))
    }

    /// Removes a member. Returns whether the member was in the set.
    pub async fn remove(&self, member: impl IntoBytes) -> Result<bool, Error> {
        self.0.remove(Kind::Set, member.into_bytes()).await
    }

    /// Removes and returns an arbitrary member. The operation is linearizable.
    pub async fn pop(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.0.pop(Kind::Set, End::Front).await?.words.pop())
    }

    /// Returns whether the set contains `member`.
    pub async fn contains(&self, member: impl AsRef<[u8]>) -> Result<bool, Error> {
        Ok(!self.0.entry(Kind::Set, member.as_ref()).await?.is_empty())
    }

    /// Returns all members of the set.
    pub async fn members(&self) -> Result<BTreeSet<Bytes>, Error> {
        self.0.of_one_version(Query::all(Kind::Set), single).try_collect().await
    }

    /// Streams the members in order, as [`Hash::stream`] streams fields.
    pub fn stream(&self) -> Items<Bytes> {
        self.0.by_name(Kind::Set, single)
    }
}

impl SortedSet {
    /// Adds a member, or changes the member's score. Returns whether the member is new.
    pub async fn add(&self, member: impl IntoBytes, score: f64) -> Result<bool, Error> {
        Ok(self.add_many([(member, score)]).await? > 0)
    }

    /// Sets the scores of several members in one operation. Gives how many are new.
    pub fn add_many(
        &self,
        members: impl IntoIterator<Item = (impl IntoBytes, f64)>,
    ) -> BoxFuture<'static, Result<i64, Error>> {
        let words = members.into_iter().flat_map(|(member, score)| [member.into_bytes(), score_text(score)]).collect();
        self.0.count(Command::put(Kind::SortedSet, words))
    }

    /// Adds to a score, and gives the sum. Linearizable, unless the number is whole and the bucket has
    /// `counts = "merge"`.
    pub async fn incr(&self, member: impl IntoBytes, by: f64) -> Result<f64, Error> {
        self.0.edit(Command::add_score(member.into_bytes(), by), |sum| score(sum)).await
    }

    /// Removes a member. Returns whether the member was in the sorted set.
    pub async fn remove(&self, member: impl IntoBytes) -> Result<bool, Error> {
        self.0.remove(Kind::SortedSet, member.into_bytes()).await
    }

    /// Takes out the member with the lowest score, or with the highest. Linearizable.
    pub async fn pop(&self, end: End) -> Result<Option<(Bytes, f64)>, Error> {
        Ok(self.0.pop(Kind::SortedSet, end).await?.entries().next().map(scored))
    }

    /// The score of a member.
    pub async fn score(&self, member: impl AsRef<[u8]>) -> Result<Option<f64>, Error> {
        Ok(self.0.entry(Kind::SortedSet, member.as_ref()).await?.pop().and_then(|text| score(&text)))
    }

    /// Returns the rank of a member: the number of members between it and the end `from`. The lowest score is at the
    /// front.
    pub async fn rank(&self, from: End, member: impl AsRef<[u8]>) -> Result<Option<u64>, Error> {
        let query = Query { from, ..Query::new(Kind::SortedSet, Select::Member(sought(member.as_ref()))) };
        Ok(self.0.find(query.counting()).await?.ranks.next())
    }

    /// Returns the members with the ranks `first` to `last`, both included, the lowest score first. The last member has
    /// the rank -1.
    pub async fn range(&self, first: i64, last: i64) -> Result<Vec<(Bytes, f64)>, Error> {
        self.0.of_one_version(Query::new(Kind::SortedSet, Select::Ranks(first, last)), scored).try_collect().await
    }

    /// Returns at most `limit` members whose scores lie in `scores`, beginning at the end `from`. The best ten are
    /// `(End::Back, .., 10)`.
    pub async fn range_by_score(
        &self,
        from: End,
        scores: impl RangeBounds<f64>,
        limit: usize,
    ) -> Result<Vec<(Bytes, f64)>, Error> {
        let [low, high] = [scores.start_bound(), scores.end_bound()].map(|bound| bound.cloned().map(score_text));
        let query = Query { from, count: limit as u64, ..Query::new(Kind::SortedSet, Select::Scores(low, high)) };
        self.0.of_one_version(query, scored).try_collect().await
    }

    /// Streams the members with their scores, as [`Hash::stream`] streams fields. The order is by name, so a new score
    /// does not move a member.
    pub fn stream(&self) -> Items<(Bytes, f64)> {
        self.0.by_name(Kind::SortedSet, scored)
    }
}

impl List {
    /// Adds a value at one end. Gives the new length.
    pub async fn push(&self, end: End, value: impl IntoBytes) -> Result<i64, Error> {
        self.push_many(end, [value]).await
    }

    /// Adds values at one end, one after the other, in one operation. Gives the new length.
    pub fn push_many(
        &self,
        end: End,
        values: impl IntoIterator<Item = impl IntoBytes>,
    ) -> BoxFuture<'static, Result<i64, Error>> {
        let values = values.into_iter().map(IntoBytes::into_bytes).collect();
        self.0.count(Command::Push(end, values))
    }

    /// Takes out the value at one end. Linearizable.
    pub async fn pop(&self, end: End) -> Result<Option<Bytes>, Error> {
        Ok(self.0.pop(Kind::List, end).await?.words.pop())
    }

    /// Replaces the value at an index. Linearizable.
    pub async fn set(&self, index: i64, value: impl IntoBytes) -> Result<(), Error> {
        self.0.edit(Command::Set(index, value.into_bytes()), |_| Some(())).await
    }

    /// Trims the list to the values that [`List::range`] returns for the same indexes.
    pub async fn trim(&self, first: i64, last: i64) -> Result<(), Error> {
        self.0.edit(Command::Trim(first, last), |_| Some(())).await
    }

    /// Returns the values at the indexes `first` to `last`, both included. The last value has the index -1.
    pub async fn range(&self, first: i64, last: i64) -> Result<Vec<Bytes>, Error> {
        self.0.of_one_version(Query::new(Kind::List, Select::Ranks(first, last)), single).try_collect().await
    }

    /// The values of one version, first to last. One node keeps that version until the stream is dropped. If that
    /// node is lost, the stream ends with an error.
    pub fn stream(&self) -> Items<Bytes> {
        self.0.of_one_version(Query::all(Kind::List), single)
    }
}

impl Target {
    /// The first page of an answer.
    async fn find(&self, query: Query) -> Result<Found, Error> {
        let (answered, _) = Box::pin(self.ask(vec![Step::Query(query)], Paging::Once)).await?;
        Ok(self.found(answered)?.1)
    }

    /// Reads the words of the entry `name`. The list is empty if the entry is absent.
    async fn entry(&self, kind: Kind, name: &[u8]) -> Result<Vec<Bytes>, Error> {
        Ok(self.find(Query::new(kind, Select::Named(vec![sought(name)]))).await?.words)
    }

    fn of_one_version<T: Send + 'static>(&self, query: Query, item: fn(&[Bytes]) -> T) -> Items<T> {
        let (kind, has_session) = (query.kind, self.settings.session.is_some());
        let next = |mut entries: Entries| async move {
            let page = entries.next().await.transpose()?;
            entries.keep_pinned();
            Ok(page.map(|page| (page, entries)))
        };
        let first = Entries::new(self.clone(), query);
        let pages = stream::try_unfold(first, move |entries| detached(has_session, next(entries)));
        items(pages, kind, item)
    }

    /// Streams the entries in the order of their names. Each page is a separate read, of the names after the last name
    /// of the previous page.
    fn by_name<T: Send + 'static>(&self, kind: Kind, item: fn(&[Bytes]) -> T) -> Items<T> {
        let next = move |rest: Option<(Self, Bound<Bytes>)>| async move {
            let Some((target, after)) = rest else { return Ok(None) };
            let query = Query { count: PAGE_ENTRIES, ..Query::new(kind, Select::Names(after, Bound::Unbounded)) };
            let page = target.find(query).await?;
            let mut entries = page.words.chunks_exact(kind.width());
            let has_more = page.ranks.start + (entries.len() as u64) < page.ranks.end;
            let rest = entries.next_back().filter(|_| has_more).map(|last| (target, Bound::Excluded(single(last))));
            Ok(Some((page, rest)))
        };
        let (first, has_session) = (Some((self.clone(), Bound::Unbounded)), self.settings.session.is_some());
        let pages = stream::try_unfold(first, move |rest| detached(has_session, next(rest)));
        items(pages, kind, item)
    }

    async fn edit<T>(&self, command: Command, read: impl FnOnce(&Bytes) -> Option<T>) -> Result<T, Error> {
        if let Some(drafts) = &self.settings.drafts {
            if self.idempotency_key.is_some() {
                return Err(self.unsupported(Verb::Edit, "idempotency key within a transaction"));
            }
            let (result, coordinator) = Box::pin(drafts.edit(self, command)).await?;
            return read(&result)
                .ok_or_else(|| Error::Unreadable { operation: self.operation(Verb::Get, None, None), coordinator });
        }
        let written = Write::edit(self.clone(), command).await?;
        written.result().and_then(read).ok_or_else(|| Error::Unreadable {
            operation: self.operation(Verb::Edit, None, Some(written.op())),
            coordinator: written.receipt().coordinator,
        })
    }

    /// Runs a command whose result is a number. The future borrows nothing, so it can be spawned whatever iterator the
    /// command was made from.
    fn count(&self, command: Command) -> BoxFuture<'static, Result<i64, Error>> {
        let target = self.clone();
        async move { target.edit(command, |result| number(result).ok()).await }.boxed()
    }

    async fn remove(&self, kind: Kind, name: Bytes) -> Result<bool, Error> {
        Ok(self.count(Command::Remove { kind, names: vec![name] }).await? > 0)
    }

    async fn pop(&self, kind: Kind, end: End) -> Result<Collection, Error> {
        self.edit(Command::Pop { kind, end, count: 1, seed: rand::random() }, |taken| Collection::read(kind, taken))
            .await
    }
}

fn items<T: Send + 'static>(
    pages: impl Stream<Item = Result<Found, Error>> + Send + 'static,
    kind: Kind,
    item: fn(&[Bytes]) -> T,
) -> Items<T> {
    let of_page = move |page: Found| page.words.chunks_exact(kind.width()).map(item).collect::<Vec<_>>();
    Items::new(pages.map_ok(move |page| stream::iter(of_page(page)).map(Ok)).try_flatten().boxed())
}

/// Copies a name for a look-up. A name that is too long for any entry is cut, so that it fits into a request and is
/// still too long.
fn sought(name: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&name[..name.len().min(2 * VALUE_BYTES_MAX)])
}

fn single(entry: &[Bytes]) -> Bytes {
    entry[0].clone()
}

fn pair(entry: &[Bytes]) -> (Bytes, Bytes) {
    (entry[0].clone(), entry[1].clone())
}

fn scored(entry: &[Bytes]) -> (Bytes, f64) {
    (entry[0].clone(), score(&entry[1]).unwrap_or(f64::NAN))
}
