//! Sorted set commands.

use std::ops::Bound;

use bytes::Bytes;
use quorate_client::{Command, End, Kind, Only};
use quorate_protocol::api::collection::query::{Query, Select};
use quorate_protocol::api::collection::{score, score_text};

use super::collections::{Planned, column, number, pop};
use super::reads::{Asked, Read, Shown};
use crate::redis::engine::{Cell, Edit, popped};
use crate::redis::resp::{Answer, Error, Reply, SYNTAX, float, integer, option};

pub(crate) fn score_of(entry: &[Bytes]) -> f64 {
    score(&entry[1]).expect("a sorted set that was read has scores")
}

pub(crate) fn score_reply(entry: Option<&[Bytes]>) -> Reply {
    entry.map_or(Reply::Nil, |entry| Reply::Double(float::printed(score_of(entry))))
}

pub(crate) fn with_scores<'a>(entries: impl IntoIterator<Item = &'a [Bytes]>) -> Vec<Reply> {
    entries.into_iter().flat_map(|entry| [Reply::Bulk(entry[0].clone()), score_reply(Some(entry))]).collect()
}

/// `ZADD`, and `ZINCRBY`, which is `ZADD` with `INCR`.
pub(crate) fn zadd(mut args: &[Bytes], adds: bool) -> Planned {
    const NAMES: [&str; 6] = ["nx", "xx", "gt", "lt", "ch", "incr"];
    let mut given = [false, false, false, false, false, adds];
    while let Some(index) = args.first().and_then(|word| NAMES.iter().position(|name| *name == option(word))) {
        (given[index], args) = (true, &args[1..]);
    }
    let [nx, xx, gt, lt, counts_changed, adds] = given;
    if args.is_empty() || args.len() % 2 == 1 {
        return Err(SYNTAX);
    } else if nx && xx {
        return Err(Error::invalid("XX and NX options at the same time are not compatible"));
    } else if (nx && (gt || lt)) || (gt && lt) {
        return Err(Error::invalid("GT, LT, and/or NX options at the same time are not compatible"));
    } else if adds && args.len() > 2 {
        return Err(Error::invalid("INCR option supports a single increment-element pair"));
    }
    let toward = gt.then_some(End::Back).or(lt.then_some(End::Front));
    let only = Only { if_present: (nx || xx).then_some(xx), toward };
    if adds {
        let (by, member) = (float::score(&args[0])?, args[1].clone());
        let command = match only == Only::default() {
            true => Command::add_score(member, by),
            false => Command::AddScore { member, by: score_text(by), only },
        };
        return Ok(Edit(command, |sum| score(&sum).map_or(Reply::Nil, |sum| Reply::Double(float::printed(sum)))));
    }
    let entries = args.chunks(2).map(|pair| Ok([pair[1].clone(), score_text(float::score(&pair[0])?)]));
    let words = entries.collect::<Result<Vec<_>, Error>>()?.into_flattened();
    Ok(Edit(Command::Put { kind: Kind::SortedSet, words, only, counts_changed }, number))
}

pub(crate) fn zpop(end: End, args: &[Bytes]) -> Planned {
    fn taken(result: &Bytes) -> Vec<Reply> {
        with_scores(popped(Kind::SortedSet, result).chunks(2))
    }
    let command = pop(Kind::SortedSet, end, args)?;
    Ok(Edit(command, if args.is_empty() { |it| Reply::Array(taken(&it)) } else { |it| Reply::Pairs(taken(&it)) }))
}

pub(crate) fn zrank(member: &Bytes, from: End) -> Asked {
    let query = Query { from, ..Query::new(Kind::SortedSet, Select::Member(member.clone())).counting() };
    Ok(Read(query, Shown::With(|mut found, _| Ok(found.ranks.next().map_or(Reply::Nil, Reply::count)))))
}

/// The kind of the bounds of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Member,
}

fn range(by: By, min: &Bytes, max: &Bytes) -> Result<Query, Error> {
    let select = match by {
        By::Rank => Select::Ranks(integer(min)?, integer(max)?),
        By::Score => Select::Scores(score_bound(min)?, score_bound(max)?),
        By::Member => {
            let names = Select::Lexical(name_bound(min)?, name_bound(max)?);
            if min == "+" || max == "-" { Select::Ranks(1, 0) } else { names }
        }
    };
    Ok(Query::new(Kind::SortedSet, select))
}

fn score_bound(word: &[u8]) -> Result<Bound<Bytes>, Error> {
    let text = |word| score(word).map(score_text).ok_or(Error::invalid("min or max is not a float"));
    if let [b'(', rest @ ..] = word { text(rest).map(Bound::Excluded) } else { text(word).map(Bound::Included) }
}

fn name_bound(word: &Bytes) -> Result<Bound<Bytes>, Error> {
    match &word[..] {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'(', ..] => Ok(Bound::Excluded(word.slice(1..))),
        [b'[', ..] => Ok(Bound::Included(word.slice(1..))),
        _ => Err(Error::invalid("min or max not valid string range item")),
    }
}

/// Plans `ZRANGE`, or one of the older commands that have in their names what `ZRANGE` has as options.
pub(crate) fn zrange(args: &[Bytes], named: Option<(By, End)>) -> Asked {
    let ((mut by, mut from), mut options) = (named.unzip(), &args[2..]);
    let (mut wants_scores, mut skipped, mut count) = (false, 0, -1);
    while let [name, rest @ ..] = options {
        options = rest;
        match (option(name).as_str(), rest) {
            ("withscores", _) => wants_scores = true,
            ("limit", [offset, limit, rest @ ..]) => {
                (skipped, count, options) = (integer(offset)?, integer(limit)?, rest)
            }
            ("rev", _) if from.is_none() => from = Some(End::Back),
            ("byscore", _) if by.is_none() => by = Some(By::Score),
            ("bylex", _) if by.is_none() => by = Some(By::Member),
            _ => return Err(SYNTAX),
        }
    }
    let (by, from) = (by.unwrap_or(By::Rank), from.unwrap_or(End::Front));
    if by == By::Rank && count != -1 {
        return Err(Error::invalid(
            "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    } else if by == By::Member && wants_scores {
        return Err(Error::invalid("syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    let min = usize::from(from == End::Back && by != By::Rank);
    let [skip, count] = [if by == By::Rank { 0 } else { skipped }, count].map(|n| n.try_into().unwrap_or(u64::MAX));
    let query = Query { from, skip, count, ..range(by, &args[min], &args[1 - min])? };
    let pairs = |words: Vec<Bytes>| Reply::Pairs(with_scores(words.chunks(2)));
    Ok(Read(query, Shown::Entries(if wants_scores { pairs } else { column::<0> })))
}

pub(crate) fn zcount(by: By, args: &[Bytes]) -> Asked {
    let query = range(by, &args[0], &args[1])?.counting();
    Ok(Read(query, Shown::With(|found, _| Ok(Reply::count(found.ranks.end - found.ranks.start)))))
}

pub(crate) fn zremrange(cell: &mut Cell, by: By, args: &[Bytes]) -> Answer {
    let query = range(by, &args[0], &args[1])?;
    let mut found = cell.query_some(query.clone())?;
    let count = found.ranks.end - found.ranks.start;
    if count == found.len && cell.is_paged() {
        cell.delete();
    } else if count > 0 {
        cell.read_rest(query, &mut found)?;
        let names = found.words.into_iter().step_by(2).collect();
        cell.apply(Command::Remove { kind: Kind::SortedSet, names })?;
    }
    Ok(Reply::count(count))
}
