//! Unions, intersections and differences of sets and sorted sets.
//!
//! An intersection reads its smallest operand, and a difference reads its first operand. Each then looks those members
//! up in the other operands.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::Kind::{Set, SortedSet};
use quorate_client::{Collection, Kind};
use quorate_protocol::api::collection::query::{Query, Select};
use quorate_protocol::api::collection::score_text;

use super::collections::bulks;
use super::sorted::{score_of, with_scores, zrange};
use crate::redis::engine::Workspace;
use crate::redis::resp::{
    Answer, Error, REPLY_BYTES_MAX, Reply, SYNTAX, TOO_LONG, WORD_BYTES, at_least, float, integer, option,
};

const NEGATIVE_LIMIT: &str = "LIMIT can't be negative";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Inter,
    Diff,
}

/// Whether the result of a set operation is returned, stored or counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Shown,
    /// Under the key in the first argument.
    Stored,
    Counted,
}

struct Operand<'a> {
    key: &'a Bytes,
    kind: Kind,
    len: u64,
    weight: f64,
}

type Members = BTreeMap<Bytes, f64>;
type Aggregate = fn(f64, f64) -> f64;

const SUM: Aggregate = |one, other| or_zero(one + other);

fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

/// Keys of this kind, or sets.
fn operands<'a>(space: &mut Workspace, kind: Kind, keys: &'a [Bytes]) -> Result<Vec<Operand<'a>>, Error> {
    let operand = |key| {
        let cell = space.cell(key)?;
        let kind = if cell.kind() == Some(Set) { Set } else { kind };
        Ok(Operand { key, kind, len: cell.len(kind)?, weight: 1.0 })
    };
    keys.iter().map(operand).collect()
}

impl Operand<'_> {
    fn read(&self, space: &mut Workspace, select: Select) -> Result<Members, Error> {
        let words = space.cell(self.key)?.words(Query::new(self.kind, select))?;
        let score = |entry: &[Bytes]| self.weight * if self.kind == Set { 1.0 } else { score_of(entry) };
        Ok(words.chunks(self.kind.width()).map(|entry| (entry[0].clone(), score(entry))).collect())
    }
}

fn combine(
    space: &mut Workspace,
    operation: Operation,
    mut operands: Vec<Operand<'_>>,
    aggregate: Aggregate,
) -> Result<Members, Error> {
    if operation != Operation::Diff {
        // Redis adds scores in this order too.
        operands.sort_by_key(|operand| operand.len);
    }
    let (mut members, mut bytes) = (Members::new(), 0);
    for (index, operand) in operands.iter().enumerate() {
        if index > 0 && operation != Operation::Union {
            let is_smaller = operand.len <= members.len() as u64;
            let found = operand.read(
                space,
                if is_smaller { Select::Ranks(0, -1) } else { Select::Named(members.keys().cloned().collect()) },
            )?;
            members.retain(|name, score| {
                found.get(name).inspect(|other| *score = aggregate(*score, **other)).is_some()
                    == (operation == Operation::Inter)
            });
            continue;
        }
        let before = bytes;
        for (name, score) in operand.read(space, Select::Ranks(0, -1))? {
            bytes += if members.contains_key(&name) { 0 } else { name.len() + WORD_BYTES / 2 };
            members.entry(name).and_modify(|it| *it = aggregate(*it, or_zero(score))).or_insert(or_zero(score));
        }
        if bytes > REPLY_BYTES_MAX {
            return Err(space.abort(TOO_LONG));
        }
        space.hold(bytes - before)?;
    }
    Ok(members)
}

fn store(space: &mut Workspace, key: &Bytes, kind: Kind, words: Vec<Bytes>) -> Answer {
    let count = words.len() / kind.width();
    space.cell(key)?.fill(Collection { kind, words }).map(|()| Reply::count(count))
}

fn counted(members: &Members, limit: u64) -> Reply {
    Reply::count(if limit == 0 { u64::MAX } else { limit }.min(members.len() as u64))
}

/// `SUNION`, `SINTERSTORE` and their like.
pub(crate) fn of_sets(space: &mut Workspace, operation: Operation, output: Output, args: &[Bytes]) -> Answer {
    let (mut keys, mut limit) = (&args[usize::from(output != Output::Shown)..], 0);
    if output == Output::Counted {
        let (count, options) = (at_least(1, &args[0], "numkeys should be greater than 0")? as usize, keys);
        keys = keys.get(..count).ok_or(Error::invalid("Number of keys can't be greater than number of args"))?;
        for pair in options[count..].chunks(2) {
            limit = at_least(0, pair.get(1).filter(|_| option(&pair[0]) == "limit").ok_or(SYNTAX)?, NEGATIVE_LIMIT)?;
        }
    }
    let operands = operands(space, Set, keys)?;
    let members = combine(space, operation, operands, SUM)?;
    match output {
        Output::Shown => Ok(Reply::Set(bulks(members.into_keys()))),
        Output::Stored => store(space, &args[0], Set, members.into_keys().collect()),
        Output::Counted => Ok(counted(&members, limit)),
    }
}

/// `ZUNION`, `ZINTERSTORE` and their like.
pub(crate) fn of_sorted_sets(space: &mut Workspace, operation: Operation, output: Output, args: &[Bytes]) -> Answer {
    let rest = &args[usize::from(output == Output::Stored)..];
    let count = usize::try_from(integer(&rest[0])?).ok().filter(|count| *count > 0).ok_or_else(|| {
        let (stem, ending) = (["union", "inter", "diff"][operation as usize], ["", "store", "card"][output as usize]);
        format!("at least 1 input key is needed for 'z{stem}{ending}' command")
    })?;
    let (keys, options) = rest[1..].split_at_checked(count).ok_or(SYNTAX)?;
    let (mut operands, mut options) = (operands(space, SortedSet, keys)?, options.iter());
    let (mut aggregate, mut wants_scores, mut limit) = (SUM, false, 0);
    let weighs = operation != Operation::Diff && output != Output::Counted;
    while let Some(name) = options.next() {
        match option(name).as_str() {
            "weights" if weighs && options.len() >= count => {
                for (operand, word) in operands.iter_mut().zip(&mut options) {
                    operand.weight = float::score(word).or(Err(Error::invalid("weight value is not a float")))?;
                }
            }
            "aggregate" if weighs => {
                aggregate = match option(options.next().ok_or(SYNTAX)?).as_str() {
                    "sum" => SUM,
                    "min" => f64::min,
                    "max" => f64::max,
                    _ => return Err(SYNTAX),
                };
            }
            "withscores" if output == Output::Shown => wants_scores = true,
            "limit" if output == Output::Counted => limit = at_least(0, options.next().ok_or(SYNTAX)?, NEGATIVE_LIMIT)?,
            _ => return Err(SYNTAX),
        }
    }
    let members = combine(space, operation, operands, aggregate)?;
    if output == Output::Counted {
        return Ok(counted(&members, limit));
    }
    let mut ranked = Vec::from_iter(members);
    ranked.sort_by(|(_, one), (_, other)| or_zero(*one).total_cmp(&or_zero(*other)));
    let words: Vec<_> = ranked.into_iter().flat_map(|(name, score)| [name, score_text(score)]).collect();
    match output {
        Output::Stored => store(space, &args[0], SortedSet, words),
        _ if wants_scores => Ok(Reply::Pairs(with_scores(words.chunks(2)))),
        _ => Ok(Reply::Array(bulks(words.into_iter().step_by(2)))),
    }
}

pub(crate) fn zrangestore(space: &mut Workspace, args: &[Bytes]) -> Answer {
    if args[4..].iter().any(|word| option(word) == "withscores") {
        return Err(SYNTAX);
    }
    let query = zrange(&args[2..], None)?.0;
    let words = space.cell(&args[1])?.words(query)?;
    store(space, &args[0], SortedSet, words)
}
