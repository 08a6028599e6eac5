//! Sorted set commands.

use std::cmp::Ordering;

use bytes::Bytes;
use quorate_client::{Collection, Command, End, Kind, Only};
use quorate_protocol::api::collection::{score, score_text, span};

use super::cell::{Cell, Edit};
use super::collections::{Planned, number, pop, popped, remove};
use super::float;
use super::reply::{Answer, Refusal, Reply, SYNTAX, integer, option};

pub(super) fn score_of(entry: &[Bytes]) -> f64 {
    score(&entry[1]).expect("a sorted set that was read has scores")
}

pub(super) fn score_reply(entry: Option<&[Bytes]>) -> Reply {
    entry.map_or(Reply::Nil, |entry| Reply::Double(float::printed(score_of(entry))))
}

fn with_scores<'a>(entries: impl IntoIterator<Item = &'a [Bytes]>) -> Vec<Reply> {
    entries.into_iter().flat_map(|entry| [Reply::Bulk(entry[0].clone()), score_reply(Some(entry))]).collect()
}

/// `ZADD`, and `ZINCRBY`, which is `ZADD` with `INCR`.
pub(super) fn zadd(mut args: &[Bytes], adds: bool) -> Planned {
    const NAMES: [&str; 6] = ["nx", "xx", "gt", "lt", "ch", "incr"];
    let mut given = [false, false, false, false, false, adds];
    while let Some(index) = args.first().and_then(|word| NAMES.iter().position(|name| *name == option(word))) {
        (given[index], args) = (true, &args[1..]);
    }
    let [nx, xx, gt, lt, counts_changed, adds] = given;
    if args.is_empty() || args.len() % 2 == 1 {
        return Err(SYNTAX);
    } else if nx && xx {
        return Err(Refusal::new("ERR XX and NX options at the same time are not compatible"));
    } else if (nx && (gt || lt)) || (gt && lt) {
        return Err(Refusal::new("ERR GT, LT, and/or NX options at the same time are not compatible"));
    } else if adds && args.len() > 2 {
        return Err(Refusal::new("ERR INCR option supports a single increment-element pair"));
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
    let words = entries.collect::<Result<Vec<_>, Refusal>>()?.into_flattened();
    Ok(Edit(Command::Put { kind: Kind::SortedSet, words, only, counts_changed }, number))
}

pub(super) fn zpop(end: End, args: &[Bytes]) -> Planned {
    fn taken(result: &Bytes) -> Vec<Reply> {
        with_scores(popped(Kind::SortedSet, result).chunks(2))
    }
    let command = pop(Kind::SortedSet, end, args)?;
    Ok(Edit(command, if args.is_empty() { |it| Reply::Array(taken(&it)) } else { |it| Reply::Pairs(taken(&it)) }))
}

pub(super) fn zrank(cell: &mut Cell, member: &[u8], from: End) -> Answer {
    let all = cell.collection(Kind::SortedSet)?;
    let rank = all.entries().position(|entry| entry[0] == member);
    Ok(rank
        .map_or(Reply::Nil, |rank| Reply::count(if from == End::Back { all.entries().len() - 1 - rank } else { rank })))
}

/// What the ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Member,
}

/// Tells whether an entry is below, at or above one end of a range.
type Compare = Box<dyn Fn(&[Bytes]) -> Ordering>;

enum Range {
    Ranks(i64, i64),
    Between([Compare; 2]),
}

impl Range {
    fn read(by: By, min: &Bytes, max: &Bytes) -> Result<Self, Refusal> {
        if by == By::Rank {
            return Ok(Self::Ranks(integer(min)?, integer(max)?));
        }
        let ends = Self::end(by, min, Ordering::Less).zip(Self::end(by, max, Ordering::Greater));
        ends.map(|(min, max)| Self::Between([min, max])).ok_or(Refusal::new(match by {
            By::Score => "ERR min or max is not a float",
            _ => "ERR min or max not valid string range item",
        }))
    }

    /// An entry exactly at an exclusive bound counts as `outside`.
    fn end(by: By, word: &Bytes, outside: Ordering) -> Option<Compare> {
        let at_end = if word.starts_with(b"(") { outside } else { Ordering::Equal };
        Some(match (by, &word[..]) {
            (By::Score, text) => {
                let end = score(text.strip_prefix(b"(").unwrap_or(text))?;
                Box::new(move |entry| score_of(entry).total_cmp(&end).then(at_end))
            }
            (_, b"-") => Box::new(|_| Ordering::Greater),
            (_, b"+") => Box::new(|_| Ordering::Less),
            (_, [b'(' | b'[', ..]) => {
                let end = word.slice(1..);
                Box::new(move |entry| entry[0].cmp(&end).then(at_end))
            }
            _ => return None,
        })
    }

    fn of<'a>(&self, all: &'a Collection, from: End) -> Vec<&'a [Bytes]> {
        let mut entries: Vec<_> = all.entries().collect();
        if from == End::Back {
            entries.reverse();
        }
        match self {
            Self::Ranks(first, last) => entries[span(*first, *last, entries.len())].to_vec(),
            Self::Between([min, max]) => entries.into_iter().filter(|it| min(it).is_ge() && max(it).is_le()).collect(),
        }
    }
}

/// `ZRANGE`, or one of the older commands whose names say what `ZRANGE` has options for.
pub(super) fn zrange(cell: &mut Cell, args: &[Bytes], named: Option<(By, End)>) -> Answer {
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
        return Err(Refusal::new(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    } else if by == By::Member && wants_scores {
        return Err(Refusal::new("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    let min = usize::from(from == End::Back && by != By::Rank);
    let (range, all) = (Range::read(by, &args[min], &args[1 - min])?, cell.collection(Kind::SortedSet)?);
    let [skipped, count] =
        [if by == By::Rank { 0 } else { skipped }, count].map(|n| n.try_into().unwrap_or(usize::MAX));
    let entries = range.of(&all, from).into_iter().skip(skipped).take(count);
    Ok(match wants_scores {
        true => Reply::Pairs(with_scores(entries)),
        false => Reply::Array(entries.map(|entry| Reply::Bulk(entry[0].clone())).collect()),
    })
}

fn members(cell: &mut Cell, by: By, args: &[Bytes]) -> Result<Vec<Bytes>, Refusal> {
    let range = Range::read(by, &args[0], &args[1])?;
    Ok(range.of(&cell.collection(Kind::SortedSet)?, End::Front).into_iter().map(|entry| entry[0].clone()).collect())
}

pub(super) fn zcount(cell: &mut Cell, args: &[Bytes]) -> Answer {
    Ok(Reply::count(members(cell, By::Score, args)?.len()))
}

pub(super) fn zremrange(cell: &mut Cell, by: By, args: &[Bytes]) -> Answer {
    let members = members(cell, by, args)?;
    cell.edit(remove(Kind::SortedSet, &members)?)
}
