//! Streams, without consumer groups. The store holds a stream as a hash:
//!
//! | field | value |
//! |---|---|
//! | [`LAST_ID`] | the last id that was added, as below |
//! | an id, as two numbers of 20 digits with a hyphen | the entry's fields and values, as netstrings |
//!
//! So the first field marks a stream, also an empty one, and the entries follow in their order. This is stored data.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::Kind::{Hash, List};
use quorate_client::{Collection, Command, End, Inapplicable};
use quorate_protocol::api::collection::query::{Found, Query, Select};
use quorate_protocol::api::collection::stream::HEAD as LAST_ID;

use super::collections::{bulks, remove};
use crate::redis::engine::{Cell, Workspace, popped};
use crate::redis::resp::{Answer, Error, OK, Reply, SYNTAX, at_least, integer, option};

/// A trim with `~` removes multiples of the first number, and at most the second.
const ROUGH_TRIM: (u64, u64) = (100, 5_000);

const NO_ID: Error = Error::invalid("Invalid stream ID specified as stream command argument");

/// Milliseconds in the upper half, and a sequence number in the lower.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Id(u128);

impl Id {
    fn new(ms: u64, sequence: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(sequence))
    }

    /// `sequence` stands in for a missing one.
    fn parse(word: &[u8], sequence: u64) -> Result<Self, Error> {
        let text = std::str::from_utf8(word).or(Err(NO_ID))?;
        let number = |text: &str| text.parse().or(Err(NO_ID));
        match text.split_once('-') {
            Some((ms, sequence)) => Ok(Self::new(number(ms)?, number(sequence)?)),
            None => Ok(Self::new(number(text)?, sequence)),
        }
    }

    /// The first or the last id of a range.
    fn bound(word: &[u8], end: End) -> Result<Self, Error> {
        let (sequence, step, name) = if end == End::Front { (0, 1, "start") } else { (u64::MAX, -1, "end") };
        match word {
            b"-" => Ok(Self(0)),
            b"+" => Ok(Self(u128::MAX)),
            [b'(', id @ ..] => {
                let inner = Self::parse(id, sequence)?.0.checked_add_signed(step);
                inner.map(Self).ok_or_else(|| format!("invalid {name} ID for the interval").into())
            }
            id => Self::parse(id, sequence),
        }
    }

    fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    fn field(self) -> Bytes {
        format!("{:020}-{:020}", self.ms(), self.0 as u64).into()
    }

    fn reply(self) -> Reply {
        Reply::bulk(format_args!("{}-{}", self.ms(), self.0 as u64))
    }
}

/// The last id and the length of a stream. None if the key is absent.
fn open(cell: &mut Cell) -> Result<Option<(Id, u64)>, Error> {
    if !cell.holds(Hash)? {
        return Ok(None);
    }
    let found = cell.query(Query::new(Hash, Select::Named(vec![LAST_ID])))?;
    let last = found
        .words
        .get(1)
        .and_then(|id| Id::parse(id, 0).ok())
        .filter(|_| found.is_stream)
        .ok_or(Inapplicable::WrongType)?;
    Ok(Some((last, found.len - 1)))
}

/// The field and value that make a hash a stream with this last id. None if that is no id.
#[must_use]
pub fn stream_head(last_id: &[u8]) -> Option<[Bytes; 2]> {
    Some([LAST_ID, Id::parse(last_id, 0).ok()?.field()])
}

/// The field and value that hold an entry, and the next id if there is one. None if `id` is no id.
#[must_use]
pub fn stream_entry(id: &[u8], words: Vec<Bytes>) -> Option<([Bytes; 2], Option<Bytes>)> {
    let id = Id::parse(id, 0).ok()?;
    Some(([id.field(), Collection { kind: List, words }.value()], id.0.checked_add(1).map(|next| Id(next).field())))
}

pub(crate) fn is_stream(cell: &mut Cell) -> bool {
    matches!(open(cell), Ok(Some(_)))
}

/// Passes on the result of a query on a hash, or fails with a type error if the hash holds a stream.
pub(crate) fn unless_stream(found: Found) -> Result<Found, Error> {
    if found.is_stream { Err(Inapplicable::WrongType.into()) } else { Ok(found) }
}

fn between(first: Id, last: Id) -> Query {
    Query::new(Hash, Select::Names(Included(first.field()), Included(last.field())))
}

fn read(cell: &mut Cell, query: Query) -> Result<Vec<Reply>, Error> {
    let entry = |pair: &[Bytes]| {
        let id = Id::parse(&pair[0], 0).or(Err(Inapplicable::WrongType))?;
        Ok(Reply::Array(vec![id.reply(), Reply::Array(bulks(popped(List, &pair[1])))]))
    };
    cell.words(query)?.chunks(2).map(entry).collect()
}

#[derive(Clone, Copy)]
enum Keep {
    Newest(u64),
    From(Id),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    keep: Option<Keep>,
    is_rough: bool,
    limit: Option<u64>,
    needs_stream: bool,
}

impl Options {
    /// Parses the options, and also returns the arguments that follow them.
    fn parse(mut args: &[Bytes], is_add: bool) -> Result<(Self, &[Bytes]), Error> {
        let mut options = Self::default();
        while let [name, rest @ ..] = args {
            args = match (option(name).as_str(), rest) {
                ("maxlen" | "minid", [_, ..]) if options.keep.is_some() => {
                    return Err(Error::invalid(
                        "syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                (name @ ("maxlen" | "minid"), [sign, ..]) => {
                    let at = usize::from(rest.len() > 1 && (sign == "~" || sign == "="));
                    options.is_rough = sign == "~";
                    options.keep = Some(match name {
                        "minid" => Keep::From(Id::parse(&rest[at], 0)?),
                        _ => Keep::Newest(integer(&rest[at]).and(at_least(
                            0,
                            &rest[at],
                            "The MAXLEN argument must be >= 0.",
                        ))?),
                    });
                    &rest[at + 1..]
                }
                ("limit", [limit, rest @ ..]) => {
                    options.limit = Some(integer(limit).and(at_least(0, limit, "The LIMIT argument must be >= 0."))?);
                    rest
                }
                ("nomkstream", _) if is_add => {
                    options.needs_stream = true;
                    rest
                }
                _ if is_add => break,
                _ => return Err(SYNTAX),
            };
        }
        Err(Error::invalid(match (options.limit, options.keep) {
            (Some(1..), None) => "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            (_, None) if !is_add => "syntax error, XTRIM must be called with a trimming strategy",
            (Some(_), _) if !options.is_rough => "syntax error, LIMIT cannot be used without the special ~ option",
            _ => return Ok((options, args)),
        }))
    }

    /// Trims the stream, and returns the number of removed entries.
    fn trim(&self, cell: &mut Cell, len: u64) -> Result<u64, Error> {
        let mut count = match self.keep {
            None => 0,
            Some(Keep::Newest(kept)) => len.saturating_sub(kept),
            Some(Keep::From(id)) => cell.query(between(id, id).counting())?.ranks.start.saturating_sub(1),
        };
        if self.is_rough {
            count = count.min(ROUGH_TRIM.1).min(self.limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX));
            count -= if count < len { count % ROUGH_TRIM.0 } else { 0 };
        }
        if count == 0 {
            return Ok(0);
        }
        let query = Query { count, ..between(Id(0), Id(u128::MAX)) };
        let words = if self.is_rough { cell.query_some(query)?.words } else { cell.words(query)? };
        let count = words.len() as u64 / 2;
        cell.apply(Command::Remove { kind: Hash, names: words.into_iter().step_by(2).collect() }).map(|()| count)
    }
}

pub(crate) fn xadd(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let (options, [id, words @ ..]) = Options::parse(args, true)? else { return Err(Error::Arity("xadd")) };
    // The entry gets the lowest free id between these.
    let (lowest, highest) = match &id[..] {
        b"*" => (Id::new(cell.now_ms.unsigned_abs(), 0), Id(u128::MAX)),
        [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => (Id::parse(ms, 0)?, Id::parse(ms, u64::MAX)?),
        id => (Id::parse(id, 0)?, Id::parse(id, 0)?),
    };
    if words.is_empty() || words.len() % 2 == 1 {
        return Err(Error::Arity("xadd"));
    } else if highest == Id(0) {
        return Err(Error::invalid("The ID specified in XADD must be greater than 0-0"));
    }
    let Some((last, len)) = open(cell)?.or((!options.needs_stream).then_some((Id(0), 0))) else {
        return Ok(Reply::Nil);
    };
    let exhausted = Error::invalid("The stream has exhausted the last possible ID, unable to add more items");
    let id = lowest.max(Id(last.0.checked_add(1).ok_or(exhausted)?));
    if id > highest {
        return Err(Error::invalid("The ID specified in XADD is equal or smaller than the target stream top item"));
    }
    let entry = Collection { kind: List, words: words.to_vec() }.value();
    cell.apply(Command::put(Hash, vec![LAST_ID, id.field(), id.field(), entry]))?;
    options.trim(cell, len + 1).map(|_| id.reply())
}

pub(crate) fn xtrim(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let (options, _) = Options::parse(args, false)?;
    open(cell)?.map_or(Ok(0), |(_, len)| options.trim(cell, len)).map(Reply::count)
}

pub(crate) fn xlen(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::count(open(cell)?.map_or(0, |(_, len)| len)))
}

pub(crate) fn xdel(cell: &mut Cell, args: &[Bytes]) -> Answer {
    if open(cell)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let fields: Result<Vec<_>, _> = args.iter().map(|id| Id::parse(id, 0).map(Id::field)).collect();
    cell.edit(remove(Hash, &fields?)?)
}

pub(crate) fn xsetid(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let id = Id::parse(&args[0], 0)?;
    if args.len() > 1 {
        return Err(SYNTAX);
    }
    open(cell)?.ok_or(Inapplicable::NoSuchKey)?;
    if !cell.query(after(id).counting())?.ranks.is_empty() {
        return Err(Error::invalid("The ID specified in XSETID is smaller than the target stream top item"));
    }
    cell.apply(Command::put(Hash, vec![LAST_ID, id.field()])).map(|()| OK)
}

fn after(id: Id) -> Query {
    Query::new(Hash, Select::Names(Excluded(id.field()), Unbounded))
}

/// `XRANGE` and `XREVRANGE`.
pub(crate) fn xrange(cell: &mut Cell, from: End, args: &[Bytes]) -> Answer {
    let first = usize::from(from == End::Back);
    let mut query =
        Query { from, ..between(Id::bound(&args[first], End::Front)?, Id::bound(&args[1 - first], End::Back)?) };
    for pair in args[2..].chunks(2) {
        query.count =
            integer(pair.get(1).filter(|_| option(&pair[0]) == "count").ok_or(SYNTAX)?)?.max(0).unsigned_abs();
    }
    if open(cell)?.is_some() && query.count == 0 { Ok(Reply::NilArray) } else { read(cell, query).map(Reply::Array) }
}

/// The arguments of `XREAD`.
pub(crate) struct Reading<'a> {
    count: u64,
    pub(crate) block: Option<Duration>,
    keys: &'a [Bytes],
    /// The last arguments.
    ids: &'a [Bytes],
}

impl<'a> Reading<'a> {
    pub(crate) fn parse(mut args: &'a [Bytes]) -> Result<Self, Error> {
        let (mut count, mut block) = (u64::MAX, None);
        while let [name, word, rest @ ..] = args {
            match option(name).as_str() {
                "count" => count = u64::try_from(integer(word)?).ok().filter(|count| *count > 0).unwrap_or(u64::MAX),
                "block" => {
                    integer(word).or(Err(Error::invalid("timeout is not an integer or out of range")))?;
                    block = Some(Duration::from_millis(at_least(0, word, "timeout is negative")?));
                }
                "streams" if rest.len() % 2 == 1 => {
                    let (keys, ids) = args[1..].split_at(args.len() / 2);
                    return Ok(Self { count, block, keys, ids });
                }
                "streams" => {
                    return Err(Error::invalid(
                        "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                    ));
                }
                _ => break,
            }
            args = rest;
        }
        Err(SYNTAX)
    }

    /// The id behind which each stream is read.
    fn starts(&self, space: &mut Workspace) -> Result<Vec<Id>, Error> {
        let start = |(key, id): (&Bytes, &Bytes)| {
            let (last, _) = open(space.cell(key)?)?.unwrap_or_default();
            if id == "$" { Ok(last) } else { Id::parse(id, 0) }
        };
        self.keys.iter().zip(self.ids).map(start).collect()
    }
}

/// Returns the last arguments of an `XREAD`, with each `$` replaced by the id that it means now. A blocking `XREAD`
/// waits with these ids.
pub(crate) fn fixed_ids(space: &mut Workspace, args: &[Bytes]) -> Answer {
    Ok(Reply::Array(Reading::parse(args)?.starts(space)?.into_iter().map(Id::reply).collect()))
}

pub(crate) fn xread(space: &mut Workspace, args: &[Bytes]) -> Answer {
    let (reading, mut found) = (Reading::parse(args)?, Vec::new());
    for (key, id) in reading.keys.iter().zip(reading.starts(space)?) {
        let entries = Reply::Array(read(space.cell(key)?, Query { count: reading.count, ..after(id) })?);
        if !entries.items().is_empty() {
            space.hold(entries.bytes())?;
            found.extend([Reply::Bulk(key.clone()), entries]);
        }
    }
    Ok(if found.is_empty() { Reply::NilArray } else { Reply::Named(found) })
}
