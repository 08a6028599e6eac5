//! Pops from the first of several lists or sorted sets that has entries, and the time-outs of blocking commands.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Command, End, Kind};
use quorate_protocol::api::collection::score;

use super::collections::bulks;
use super::sorted::with_scores;
use crate::redis::engine::{Edit, Workspace, popped};
use crate::redis::resp::{Answer, Error, Reply, SYNTAX, at_least, option};

/// Parses a time-out in seconds.
pub(crate) fn timeout(word: &[u8]) -> Result<Option<Duration>, Error> {
    let ms = (score(word).ok_or(Error::invalid("timeout is not a float or out of range"))? * 1e3).ceil();
    if !(0.0..i64::MAX as f64).contains(&ms) {
        return Err(Error::invalid("timeout is negative"));
    }
    Ok(Some(Duration::from_millis(ms as u64)))
}

pub(crate) fn last_timeout(args: &[Bytes]) -> Result<Option<Duration>, Error> {
    timeout(&args[args.len() - 1])
}

pub(crate) fn end(kind: Kind, word: &[u8]) -> Result<End, Error> {
    match (kind, option(word).as_str()) {
        (Kind::List, "left") | (Kind::SortedSet, "min") => Ok(End::Front),
        (Kind::List, "right") | (Kind::SortedSet, "max") => Ok(End::Back),
        _ => Err(SYNTAX),
    }
}

/// Pops from the first key that has entries. The reply is the key, followed by what `shown` makes of the popped words.
fn pop_first(
    space: &mut Workspace,
    keys: &[Bytes],
    (kind, end, count): (Kind, End, u64),
    shown: impl Fn(Vec<Reply>) -> Vec<Reply>,
) -> Answer {
    for key in keys {
        let cell = space.cell(key)?;
        if cell.holds(kind)?
            && let Reply::Bulk(result) = cell.edit(Edit(Command::Pop { kind, end, count, seed: 0 }, Reply::Bulk))?
        {
            let words = popped(kind, &result);
            let items = if kind == Kind::List { bulks(words) } else { with_scores(words.chunks(2)) };
            return Ok(Reply::Array([vec![Reply::Bulk(key.clone())], shown(items)].concat()));
        }
    }
    Ok(Reply::NilArray)
}

/// `BLPOP`, `BZPOPMIN` and their like.
pub(crate) fn pop_one(space: &mut Workspace, kind: Kind, end: End, args: &[Bytes]) -> Answer {
    last_timeout(args)?;
    pop_first(space, &args[..args.len() - 1], (kind, end, 1), |items| items)
}

/// `LMPOP` and `ZMPOP`. Their blocking forms have a time-out.
pub(crate) fn pop_many(space: &mut Workspace, kind: Kind, seconds: Option<&Bytes>, args: &[Bytes]) -> Answer {
    let keys = at_least(1, &args[0], "numkeys should be greater than 0")? as usize;
    let Some((keys, [side, options @ ..])) = args[1..].split_at_checked(keys) else { return Err(SYNTAX) };
    let (end, mut count) = (end(kind, side)?, None);
    for pair in options.chunks(2) {
        let word = pair.get(1).filter(|_| count.is_none() && option(&pair[0]) == "count").ok_or(SYNTAX)?;
        count = Some(at_least(1, word, "count should be greater than 0")?);
    }
    seconds.map(|word| timeout(word)).transpose()?;
    pop_first(space, keys, (kind, end, count.unwrap_or(1)), |items| {
        let pairs = || items.chunks(2).map(|pair| Reply::Array(pair.to_vec())).collect();
        vec![Reply::Array(if kind == Kind::List { items } else { pairs() })]
    })
}
