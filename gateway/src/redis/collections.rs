//! Collection commands: hashes, sets and lists, and the helpers that [sorted sets](super::sorted) share.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_client::{Collection, Command, Counter, End, Inapplicable, Kind, Only};
use quorate_protocol::api::collection::span;

use super::cell::{Cell, Edit};
use super::reply::{Answer, OK, REPLY_BYTES_MAX, Refusal, Reply, SYNTAX, TOO_LONG, integer, option};
use super::{float, glob, sorted};

/// The limit on a pattern's length times the size of the collection that it filters.
const MATCH_WORK_MAX: usize = 32 << 20;

pub(super) type Planned = Result<Edit, Refusal>;

/// The answer to a command whose result is a number.
pub(super) fn number(result: Bytes) -> Reply {
    integer(&result).map_or(Reply::Bulk(result), Reply::Integer)
}

fn bulks(words: impl IntoIterator<Item = Bytes>) -> Vec<Reply> {
    words.into_iter().map(Reply::Bulk).collect()
}

/// The words of what a command has popped.
pub(super) fn popped(kind: Kind, result: &Bytes) -> Vec<Bytes> {
    Collection::read(kind, result).map(|taken| taken.words).unwrap_or_default()
}

pub(super) fn len(cell: &mut Cell, kind: Kind) -> Answer {
    Ok(Reply::count(cell.collection(kind)?.entries().len()))
}

/// Builds a reply from the entry with this name.
pub(super) fn one(cell: &mut Cell, kind: Kind, name: &[u8], reply: fn(Option<&[Bytes]>) -> Reply) -> Answer {
    Ok(reply(cell.collection(kind)?.find(name)))
}

/// The same for each of several names.
pub(super) fn each(cell: &mut Cell, kind: Kind, names: &[Bytes], reply: fn(Option<&[Bytes]>) -> Reply) -> Answer {
    let all = cell.collection(kind)?;
    let by_name: HashMap<&Bytes, &[Bytes]> = all.entries().map(|entry| (&entry[0], entry)).collect();
    let replies = Reply::Array(names.iter().map(|name| reply(by_name.get(name).copied())).collect());
    if replies.bytes() > REPLY_BYTES_MAX { Err(TOO_LONG) } else { Ok(replies) }
}

pub(super) fn value_of(entry: Option<&[Bytes]>) -> Reply {
    Reply::value(entry.map(|entry| entry[1].clone()))
}

pub(super) fn is_there(entry: Option<&[Bytes]>) -> Reply {
    Reply::count(entry.is_some())
}

pub(super) fn length_of(entry: Option<&[Bytes]>) -> Reply {
    Reply::count(entry.map_or(0, |entry| entry[1].len()))
}

pub(super) fn remove(kind: Kind, names: &[Bytes]) -> Planned {
    Ok(Edit(Command::Remove { kind, names: names.to_vec() }, number))
}

/// `HSCAN`, `SSCAN` and `ZSCAN`. All is one page, as Redis does with a small collection.
pub(super) fn scan(cell: &mut Cell, kind: Kind, args: &[Bytes]) -> Answer {
    super::scan::cursor(&args[0])?;
    let (all, mut pattern) = (cell.collection(kind)?, None);
    for pair in args[1..].chunks(2).filter(|_| !all.words.is_empty()) {
        match (option(&pair[0]).as_str(), pair) {
            ("match", [_, given]) => pattern = Some(given),
            ("count", [_, count]) if integer(count)? > 0 => {}
            _ => return Err(SYNTAX),
        }
    }
    if pattern.is_some_and(|pattern| pattern.len() * all.bytes() > MATCH_WORK_MAX) {
        return Err(Refusal::new("ERR the pattern is too long for so large a collection"));
    }
    let found = all.entries().filter(|entry| pattern.is_none_or(|pattern| glob::matches(pattern, &entry[0])));
    let words = |entry: &[Bytes]| match kind {
        Kind::SortedSet => vec![entry[0].clone(), float::printed(sorted::score_of(entry)).into()],
        _ => entry.to_vec(),
    };
    Ok(Reply::Array(vec![Reply::bulk(0), Reply::Array(bulks(found.flat_map(words)))]))
}

pub(super) fn hset(args: &[Bytes], name: &str, reply: fn(Bytes) -> Reply) -> Planned {
    if args.len() % 2 == 1 {
        return Err(Refusal::arity(name));
    }
    Ok(Edit(Command::put(Kind::Hash, args.to_vec()), reply))
}

pub(super) fn hsetnx(args: &[Bytes]) -> Planned {
    let only = Only { if_present: Some(false), toward: None };
    Ok(Edit(Command::Put { kind: Kind::Hash, words: args.to_vec(), only, counts_changed: false }, number))
}

pub(super) fn hincrby(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Add(Counter::Field(args[0].clone()), integer(&args[1])?), number))
}

pub(super) fn hincrbyfloat(cell: &mut Cell, args: &[Bytes]) -> Answer {
    float::sum(b"0", &args[1])?;
    let old = cell.collection(Kind::Hash)?.find(&args[0]).map_or(Bytes::from("0"), |entry| entry[1].clone());
    float::sum(&old, b"0").or(Err(Refusal::new("ERR hash value is not a float")))?;
    let sum = Bytes::from(float::sum(&old, &args[1])?);
    cell.edit(hset(&[args[0].clone(), sum.clone()], "", number)?).map(|_| Reply::Bulk(sum))
}

pub(super) fn hgetall(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::Fields(bulks(cell.collection(Kind::Hash)?.words)))
}

/// The fields of a hash, or its values.
pub(super) fn column(cell: &mut Cell, column: usize) -> Answer {
    Ok(Reply::Array(bulks(cell.collection(Kind::Hash)?.words.into_iter().skip(column).step_by(2))))
}

pub(super) fn sadd(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::put(Kind::Set, args.to_vec()), number))
}

pub(super) fn smembers(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::Set(bulks(cell.collection(Kind::Set)?.words)))
}

/// Pops as many as the only argument says, or one.
pub(super) fn pop(kind: Kind, end: End, args: &[Bytes]) -> Result<Command, Refusal> {
    let count = match args {
        [] => Some(1),
        [count] => integer(count).ok().and_then(|count| u64::try_from(count).ok()),
        _ => return Err(SYNTAX),
    };
    let count = count.ok_or(Refusal::new("ERR value is out of range, must be positive"))?;
    Ok(Command::Pop { kind, end, count, seed: rand::random() })
}

pub(super) fn first_popped(result: Bytes) -> Reply {
    Reply::value(popped(Kind::List, &result).pop())
}

pub(super) fn spop(args: &[Bytes]) -> Planned {
    let all_popped = |result| Reply::Set(bulks(popped(Kind::Set, &result)));
    Ok(Edit(pop(Kind::Set, End::Front, args)?, if args.is_empty() { first_popped } else { all_popped }))
}

pub(super) fn push(end: End, args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Push(end, args.to_vec()), number))
}

/// `LPOP` and `RPOP`. A count of 0 makes no edit: see [`list_pop_step`].
pub(super) fn list_pop(end: End, args: &[Bytes]) -> Planned {
    if args.len() > 1 || args == ["0"] {
        return Err(Refusal::arity(if end == End::Front { "lpop" } else { "rpop" }));
    }
    let all_popped = |result: Bytes| match popped(Kind::List, &result) {
        values if values.is_empty() => Reply::NilArray,
        values => Reply::Array(bulks(values)),
    };
    Ok(Edit(pop(Kind::List, end, args)?, if args.is_empty() { first_popped } else { all_popped }))
}

pub(super) fn list_pop_step(cell: &mut Cell, end: End, args: &[Bytes]) -> Answer {
    if args != ["0"] {
        return cell.edit(list_pop(end, args)?);
    }
    Ok(if cell.collection(Kind::List)?.words.is_empty() { Reply::NilArray } else { Reply::Array(Vec::new()) })
}

pub(super) fn lrange(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let (first, last) = (integer(&args[0])?, integer(&args[1])?);
    let mut values = cell.collection(Kind::List)?.words;
    Ok(Reply::Array(bulks(values.drain(span(first, last, values.len())))))
}

pub(super) fn lindex(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let values = cell.collection(Kind::List)?.words;
    let index = if values.is_empty() { 0 } else { integer(&args[0])? };
    Ok(Reply::value(values[span(index, index, values.len())].first().cloned()))
}

pub(super) fn ltrim(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Trim(integer(&args[0])?, integer(&args[1])?), |_| OK))
}

pub(super) fn lset(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Set(integer(&args[0])?, args[1].clone()), |_| OK))
}

/// Redis checks the key before the index.
pub(super) fn lset_step(cell: &mut Cell, args: &[Bytes]) -> Answer {
    if cell.collection(Kind::List)?.words.is_empty() {
        return Err(Inapplicable::NoSuchKey.into());
    }
    cell.edit(lset(args)?)
}
