//! List commands that read the list before they change it. A search's cost grows with the entries that it passes.

use bytes::Bytes;
use quorate_client::Kind::List;
use quorate_client::{Command, End};
use quorate_protocol::api::collection::query::Query;

use super::collections::{number, push};
use crate::redis::engine::{Cell, Edit};
use crate::redis::resp::{Answer, Error, Reply, SYNTAX, at_least, integer, option};

/// The entries of the first step of a search, and of the largest.
const STEPS: (u64, u64) = (128, 32_768);

const RANK_ZERO: Error = Error::invalid(
    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from \
     the end of the list",
);

/// Returns at most `count` indexes of a value, searching `among` entries from one end of the list. Zero stands for no
/// limit.
fn find(cell: &mut Cell, value: &Bytes, (from, among): (End, u64), count: u64) -> Result<Vec<u64>, Error> {
    let [among, count] = [among, count].map(|limit| if limit == 0 { u64::MAX } else { limit });
    let (mut indexes, mut skip) = (Vec::new(), 0_u64);
    loop {
        let step = skip.clamp(STEPS.0, STEPS.1).min(among - skip);
        let found = cell.query_some(Query { from, skip, count: step, ..Query::all(List) })?;
        let ranks = (skip..).zip(&found.words).filter(|(_, it)| *it == value).map(|(rank, _)| rank);
        indexes.extend(ranks.map(|rank| if from == End::Front { rank } else { found.len - 1 - rank }));
        skip += found.words.len() as u64;
        if found.words.is_empty() || skip >= found.len.min(among) || indexes.len() as u64 >= count {
            indexes.truncate(count as usize);
            return Ok(indexes);
        }
    }
}

fn end_by_sign(number: i64) -> End {
    if number < 0 { End::Back } else { End::Front }
}

pub(crate) fn pushx(cell: &mut Cell, end: End, args: &[Bytes]) -> Answer {
    if cell.holds(List)? { cell.edit(push(end, args)?) } else { Ok(Reply::Integer(0)) }
}

pub(crate) fn lpos(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let (mut rank, mut count, mut among) = (1, None, 0);
    for pair in args[1..].chunks(2) {
        match (option(&pair[0]).as_str(), pair.get(1).ok_or(SYNTAX)?) {
            ("rank", word) => rank = Some(integer(word)?).filter(|rank| *rank != 0).ok_or(RANK_ZERO)?,
            ("count", word) => count = Some(at_least(0, word, "COUNT can't be negative")?),
            ("maxlen", word) => among = at_least(0, word, "MAXLEN can't be negative")?,
            _ => return Err(SYNTAX),
        }
    }
    let skipped = i64::unsigned_abs(rank) - 1;
    let needed = if count == Some(0) { 0 } else { skipped + count.unwrap_or(1) };
    let found = find(cell, &args[0], (end_by_sign(rank), among), needed)?;
    let mut indexes = found.into_iter().skip(skipped as usize).map(Reply::count);
    Ok(if count.is_some() { Reply::Array(indexes.collect()) } else { indexes.next().unwrap_or(Reply::Nil) })
}

pub(crate) fn lrem(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let count = integer(&args[0])?;
    let mut indexes = find(cell, &args[1], (end_by_sign(count), 0), count.unsigned_abs())?;
    if indexes.is_empty() {
        return Ok(Reply::Integer(0));
    }
    indexes.sort_unstable();
    let names = indexes.iter().rev().map(|index| index.to_string().into()).collect();
    cell.edit(Edit(Command::Remove { kind: List, names }, number))
}

/// Runs `LINSERT`. A list has no room between two entries, so the entries up to the nearer end are pushed again.
pub(crate) fn linsert(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let offset = ["before", "after"].iter().position(|it| *it == option(&args[0])).ok_or(SYNTAX)? as u64;
    if !cell.holds(List)? {
        return Ok(Reply::Integer(0));
    }
    let Some(pivot) = find(cell, &args[1], (End::Front, 0), 1)?.pop() else { return Ok(Reply::Integer(-1)) };
    let (before, behind) = (pivot + offset, cell.len(List)?.saturating_sub(pivot + offset));
    let (from, count, trim) = match before <= behind {
        true => (End::Front, before, Command::Trim(before.cast_signed(), -1)),
        false => (End::Back, behind, Command::Trim(0, before.cast_signed() - 1)),
    };
    let mut values = cell.query(Query { from, count, ..Query::all(List) })?.words;
    values.push(args[2].clone());
    values.reverse();
    cell.apply(trim)?;
    cell.apply(Command::Push(from, values)).map(|()| Reply::count(before + behind + 1))
}
