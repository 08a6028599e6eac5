//! Commands on hashes, sets, sorted sets, lists and logs, by the names of their methods.

use futures::TryStreamExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;
use quorate_client::{Bytes, End, TraceParent};

use crate::arguments::{Data, With};
use crate::bucket::{Bucket, SCANNED_AT_ONCE};
use crate::call::{Call, Value};
use crate::error::Failure;
use crate::stream::Stream;
use crate::transaction::Transaction;

/// Whose collections are meant.
pub(crate) enum Keys<'a> {
    /// The collections of a bucket, with the idempotency key of the command.
    Of(&'a Bucket, Option<String>),
    /// The collections of a bucket, within a transaction.
    Within(&'a Transaction, String),
}

impl Keys<'_> {
    fn call<T: Value, F: Future<Output = Result<T, Failure>> + Send>(
        &self,
        work: impl FnOnce(quorate_client::Bucket) -> F + Send + 'static,
    ) -> PyResult<Call> {
        match self {
            Self::Of(bucket, None) => bucket.call(work),
            Self::Of(bucket, Some(_)) => bucket.repeatable(work),
            Self::Within(transaction, bucket) => {
                let entered = transaction.collections(bucket.clone())?;
                Ok(Call::new(async {
                    let (bucket, parent) = entered.await?;
                    TraceParent::within(parent, work(bucket)).await
                }))
            }
        }
    }
}

/// Each row has a type of key, a method with its arguments, and what it returns.
macro_rules! commands {
    ($it:ident: $($kind:ident.$name:ident($($argument:ident: $type:ty),*) => $result:expr,)*) => {
        pub(crate) fn call(keys: &Keys, key: Data, name: &str, arguments: &Bound<'_, PyTuple>) -> PyResult<Call> {
            let once = if let Keys::Of(_, once) = keys { once.clone() } else { None };
            let mut next = (0..).map(|index| arguments.get_item(index));
            match name {
                $(concat!(stringify!($kind), ".", stringify!($name)) => {
                    $(let $argument: $type = next.next().expect("the indexes have no end")?.extract()?;)*
                    keys.call(move |bucket| async move {
                        let $it = bucket.$kind(key.0).with(once, |it, text| it.idempotency_key(text));
                        Ok($result)
                    })
                })*
                _ => Err(PyValueError::new_err(format!("there is no command {name}"))),
            }
        }
    };
}

commands! { it:
    hash.len() => it.len().await?,
    hash.set_many(pairs: Vec<(Data, Data)>) => it.set_many(each(pairs, |(field, value)| (field.0, value.0))).await?,
    hash.set_if_absent(field: Data, value: Data) => it.set_if_absent(field.0, value.0).await?,
    hash.incr(field: Data, by: i64) => it.incr(field.0, by).await?,
    hash.remove(field: Data) => it.remove(field.0).await?,
    hash.get(field: Data) => it.get(field.0).await?.map(Data),
    hash.all() => each(it.all().await?, pair),
    hash.stream() => Stream::driven(it.stream().map_ok(pair), SCANNED_AT_ONCE),

    set.len() => it.len().await?,
    set.add(members: Vec<Data>) => it.add_many(each(members, |member| member.0)).await?,
    set.remove(member: Data) => it.remove(member.0).await?,
    set.pop() => it.pop().await?.map(Data),
    set.contains(member: Data) => it.contains(member.0).await?,
    set.members() => each(it.members().await?, Data),
    set.stream() => Stream::driven(it.stream().map_ok(Data), SCANNED_AT_ONCE),

    sorted_set.len() => it.len().await?,
    sorted_set.add_many(pairs: Vec<(Data, f64)>) => it.add_many(each(pairs, |(name, score)| (name.0, score))).await?,
    sorted_set.incr(member: Data, by: f64) => it.incr(member.0, by).await?,
    sorted_set.remove(member: Data) => it.remove(member.0).await?,
    sorted_set.pop(is_front: bool) => it.pop(end(is_front)).await?.map(scored),
    sorted_set.score(member: Data) => it.score(member.0).await?,
    sorted_set.range(first: i64, last: i64) => each(it.range(first, last).await?, scored),
    sorted_set.rank(member: Data, is_front: bool) => it.rank(end(is_front), member.0).await?,
    sorted_set.range_by_score(low: f64, high: f64, limit: Option<usize>, is_front: bool) =>
        each(it.range_by_score(end(is_front), low..=high, limit.unwrap_or(usize::MAX)).await?, scored),
    sorted_set.stream() => Stream::driven(it.stream().map_ok(scored), SCANNED_AT_ONCE),

    list.len() => it.len().await?,
    list.push(values: Vec<Data>, is_front: bool) => it.push_many(end(is_front), each(values, |value| value.0)).await?,
    list.pop(is_front: bool) => it.pop(end(is_front)).await?.map(Data),
    list.set(index: i64, value: Data) => it.set(index, value.0).await?,
    list.trim(first: i64, last: i64) => it.trim(first, last).await?,
    list.range(first: i64, last: i64) => each(it.range(first, last).await?, Data),
    list.stream() => Stream::driven(it.stream().map_ok(Data), SCANNED_AT_ONCE),

    log.push(entries: Vec<Data>) => it.push_all(each(entries, |entry| entry.0)).await?,
    log.trim(before: u64) => it.trim(before).await?,
    log.force_trim(before: u64) => it.force_trim(before).await?,
    log.read(start: u64) => each(it.read(start).await?, |entry| (entry.position, Data(entry.value))),
}

pub(crate) fn each<T, U>(items: impl IntoIterator<Item = T>, convert: impl Fn(T) -> U) -> Vec<U> {
    items.into_iter().map(convert).collect()
}

fn end(is_front: bool) -> End {
    if is_front { End::Front } else { End::Back }
}

fn pair((field, value): (Bytes, Bytes)) -> (Data, Data) {
    (Data(field), Data(value))
}

fn scored((member, score): (Bytes, f64)) -> (Data, f64) {
    (Data(member), score)
}
