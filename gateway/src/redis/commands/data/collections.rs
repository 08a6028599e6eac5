//! Collection commands: hashes, sets and lists, and the helpers that [sorted sets](super::sorted) share.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_client::{Command, Counter, End, Inapplicable, Kind, Only};
use quorate_protocol::api::collection::query::{Found, Query, Select};
use quorate_protocol::limits::QUERY_NAMES_MAX;

use super::reads::{Asked, Read, Shown};
use super::streams::unless_stream;
use crate::redis::engine::{Cell, Edit, popped};
use crate::redis::resp::{Answer, Error, OK, REPLY_BYTES_MAX, Reply, SYNTAX, TOO_LONG, float, integer};

pub(crate) type Planned = Result<Edit, Error>;

/// The answer to a command whose result is a number.
pub(crate) fn number(result: Bytes) -> Reply {
    integer(&result).map_or(Reply::Bulk(result), Reply::Integer)
}

pub(crate) fn bulks(words: impl IntoIterator<Item = Bytes>) -> Vec<Reply> {
    words.into_iter().map(Reply::Bulk).collect()
}

pub(crate) fn len(kind: Kind) -> Asked {
    Ok(Read(Query::all(kind).counting(), Shown::With(|found, _| Ok(Reply::count(found.len)))))
}

/// Reads the entries with these names.
pub(crate) fn by_name(kind: Kind, names: &[Bytes], reply: fn(Found, &[Bytes]) -> Answer) -> Asked {
    let query =
        if names.len() > QUERY_NAMES_MAX { Query::all(kind) } else { Query::new(kind, Select::Named(names.to_vec())) };
    Ok(Read(query, Shown::With(reply)))
}

pub(crate) fn all(kind: Kind, list: fn(Vec<Bytes>) -> Reply) -> Asked {
    Ok(Read(Query::all(kind), Shown::Entries(list)))
}

/// Builds a reply from the entry that was found for one name.
pub(crate) fn one(found: &Found, kind: Kind, _: &[Bytes], reply: fn(Option<&[Bytes]>) -> Reply) -> Answer {
    Ok(reply(found.words.get(..kind.width())))
}

/// Returns an array with one reply for each of `names`, which `reply` makes from the entry of that name.
pub(crate) fn each(found: &Found, kind: Kind, names: &[Bytes], reply: fn(Option<&[Bytes]>) -> Reply) -> Answer {
    let by_name: HashMap<_, _> = found.words.chunks(kind.width()).map(|entry| (&entry[0], entry)).collect();
    let replies = Reply::Array(names.iter().map(|name| reply(by_name.get(name).copied())).collect());
    if replies.bytes() > REPLY_BYTES_MAX { Err(TOO_LONG) } else { Ok(replies) }
}

pub(crate) fn value_of(entry: Option<&[Bytes]>) -> Reply {
    Reply::value(entry.map(|entry| entry[1].clone()))
}

pub(crate) fn is_there(entry: Option<&[Bytes]>) -> Reply {
    Reply::count(entry.is_some())
}

pub(crate) fn length_of(entry: Option<&[Bytes]>) -> Reply {
    Reply::count(entry.map_or(0, |entry| entry[1].len()))
}

pub(crate) fn remove(kind: Kind, names: &[Bytes]) -> Planned {
    Ok(Edit(Command::Remove { kind, names: names.to_vec() }, number))
}

pub(crate) fn hset(args: &[Bytes], name: &'static str, reply: fn(Bytes) -> Reply) -> Planned {
    if args.len() % 2 == 1 {
        return Err(Error::Arity(name));
    }
    Ok(Edit(Command::put(Kind::Hash, args.to_vec()), reply))
}

pub(crate) fn hsetnx(args: &[Bytes]) -> Planned {
    let only = Only { if_present: Some(false), toward: None };
    Ok(Edit(Command::Put { kind: Kind::Hash, words: args.to_vec(), only, counts_changed: false }, number))
}

pub(crate) fn hincrby(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Add(Counter::Field(args[0].clone()), integer(&args[1])?), number))
}

pub(crate) fn hincrbyfloat(cell: &mut Cell, args: &[Bytes]) -> Answer {
    if float::score(&args[1]).is_ok_and(f64::is_infinite) {
        return Err(Error::invalid("value is NaN or Infinity"));
    }
    float::sum(b"0", &args[1])?;
    let found = unless_stream(cell.query(Query::new(Kind::Hash, Select::Named(args[..1].to_vec())))?)?;
    let old = found.words.get(1).cloned().unwrap_or(Bytes::from("0"));
    float::sum(&old, b"0").or(Err(Error::invalid("hash value is not a float")))?;
    let sum = Bytes::from(float::sum(&old, &args[1])?);
    cell.apply(Command::put(Kind::Hash, vec![args[0].clone(), sum.clone()])).map(|()| Reply::Bulk(sum))
}

/// The first or the second word of each entry.
pub(crate) fn column<const INDEX: usize>(words: Vec<Bytes>) -> Reply {
    Reply::Array(bulks(words.into_iter().skip(INDEX).step_by(2)))
}

pub(crate) fn sadd(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::put(Kind::Set, args.to_vec()), number))
}

/// Pops as many as the only argument says, or one.
pub(crate) fn pop(kind: Kind, end: End, args: &[Bytes]) -> Result<Command, Error> {
    let count = match args {
        [] => Some(1),
        [count] => integer(count).ok().and_then(|count| u64::try_from(count).ok()),
        _ => return Err(SYNTAX),
    };
    let count = count.ok_or(Error::invalid("value is out of range, must be positive"))?;
    Ok(Command::Pop { kind, end, count, seed: rand::random() })
}

pub(crate) fn first_popped(result: Bytes) -> Reply {
    Reply::value(popped(Kind::List, &result).pop())
}

pub(crate) fn spop(args: &[Bytes]) -> Planned {
    let all_popped = |result| Reply::Set(bulks(popped(Kind::Set, &result)));
    Ok(Edit(pop(Kind::Set, End::Front, args)?, if args.is_empty() { first_popped } else { all_popped }))
}

pub(crate) fn push(end: End, args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Push(end, args.to_vec()), number))
}

/// `LPOP` and `RPOP`. A count of 0 makes no edit: see [`list_pop_step`].
pub(crate) fn list_pop(end: End, args: &[Bytes]) -> Planned {
    if args.len() > 1 || args == ["0"] {
        return Err(Error::Arity(if end == End::Front { "lpop" } else { "rpop" }));
    }
    let all_popped = |result: Bytes| match popped(Kind::List, &result) {
        values if values.is_empty() => Reply::NilArray,
        values => Reply::Array(bulks(values)),
    };
    Ok(Edit(pop(Kind::List, end, args)?, if args.is_empty() { first_popped } else { all_popped }))
}

pub(crate) fn list_pop_step(cell: &mut Cell, end: End, args: &[Bytes]) -> Answer {
    if args != ["0"] {
        return cell.edit(list_pop(end, args)?);
    }
    Ok(if cell.holds(Kind::List)? { Reply::Array(Vec::new()) } else { Reply::NilArray })
}

pub(crate) fn lrange(args: &[Bytes]) -> Asked {
    let query = Query::new(Kind::List, Select::Ranks(integer(&args[0])?, integer(&args[1])?));
    Ok(Read(query, Shown::Entries(|values| Reply::Array(bulks(values)))))
}

/// Redis checks the key before the index.
pub(crate) fn lindex(args: &[Bytes]) -> Asked {
    let index = integer(&args[0]).unwrap_or(0);
    let shown = Shown::With(|mut found, args| match found.len {
        0 => Ok(Reply::Nil),
        _ => integer(&args[0]).map(|_| Reply::value(found.words.pop())),
    });
    Ok(Read(Query::new(Kind::List, Select::Ranks(index, index)), shown))
}

pub(crate) fn ltrim(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Trim(integer(&args[0])?, integer(&args[1])?), |_| OK))
}

pub(crate) fn lset(args: &[Bytes]) -> Planned {
    Ok(Edit(Command::Set(integer(&args[0])?, args[1].clone()), |_| OK))
}

/// Redis checks the key before the index.
pub(crate) fn lset_step(cell: &mut Cell, args: &[Bytes]) -> Answer {
    if !cell.holds(Kind::List)? {
        return Err(Inapplicable::NoSuchKey.into());
    }
    cell.edit(lset(args)?)
}
