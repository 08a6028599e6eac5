//! Commands that move or copy between two keys, and `MSETNX`.

use std::slice::from_ref;

use bytes::Bytes;
use quorate_client::Kind::{List, Set};
use quorate_client::{End, Inapplicable};
use quorate_protocol::admission::users::Right;
use quorate_protocol::api::collection::query::{Query, Select};

use super::collections::{list_pop, push, remove, sadd};
use super::pops::{end, timeout};
use crate::redis::engine::Workspace;
use crate::redis::resp::{Answer, Error, OK, Reply, SYNTAX, option};

/// `LMOVE` and `BLMOVE`.
pub(crate) fn lmove(space: &mut Workspace, args: &[Bytes]) -> Answer {
    move_entry(space, args, [end(List, &args[2])?, end(List, &args[3])?], args.get(4))
}

/// `RPOPLPUSH` and `BRPOPLPUSH`.
pub(crate) fn rpoplpush(space: &mut Workspace, args: &[Bytes]) -> Answer {
    move_entry(space, args, [End::Back, End::Front], args.get(2))
}

fn move_entry(space: &mut Workspace, keys: &[Bytes], [from, to]: [End; 2], seconds: Option<&Bytes>) -> Answer {
    seconds.map(|word| timeout(word)).transpose()?;
    let values = space.cell(&keys[0])?.query(Query { from, count: 1, ..Query::all(List) })?.words;
    if values.is_empty() {
        return Ok(Reply::Nil);
    }
    // The push comes first: it may meet another type, and a list that is empty in between loses its expiry.
    space.cell(&keys[1])?.edit(push(to, &values)?)?;
    space.cell(&keys[0])?.edit(list_pop(from, &[])?)
}

pub(crate) fn smove(space: &mut Workspace, args: &[Bytes]) -> Answer {
    let (source, target, member) = (&args[0], &args[1], from_ref(&args[2]));
    let lookup = Query::new(Set, Select::Named(member.to_vec()));
    let found = space.cell(source)?.query(lookup.clone())?;
    if found.len > 0 {
        space.cell(target)?.holds(Set)?;
    }
    if !found.words.is_empty() && source != target {
        space.cell(source)?.edit(remove(Set, member)?)?;
        if space.cell(target)?.query(lookup)?.words.is_empty() {
            space.cell(target)?.edit(sadd(member)?)?;
        }
    }
    Ok(Reply::count(found.words.len()))
}

/// Runs `RENAME`, or `RENAMENX` if `may_replace` is false.
pub(crate) fn rename(space: &mut Workspace, args: &[Bytes], may_replace: bool) -> Answer {
    if !space.cell(&args[0])?.exists() {
        return Err(Inapplicable::NoSuchKey.into());
    }
    let moves = args[0] != args[1] && (may_replace || !space.cell(&args[1])?.exists());
    if moves {
        let fork = space.cell(&args[0])?.fork()?;
        space.cell(&args[1])?.replace(fork)?;
        space.cell(&args[0])?.delete();
    }
    Ok(if may_replace { OK } else { Reply::count(moves) })
}

pub(crate) fn copy(space: &mut Workspace, args: &[Bytes]) -> Answer {
    let (mut target, mut may_replace, mut options) = ((space.db, args[1].clone()), false, args[2..].iter());
    while let Some(name) = options.next() {
        match option(name).as_str() {
            "replace" => may_replace = true,
            "db" => target.0 = space.open(options.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }
    if let Ok(caller) = space.caller() {
        caller.require(Right::Write, target.0, &target.1).map_err(|denied| space.abort(denied))?;
    }
    if target == (space.db, args[0].clone()) {
        return Err(Error::invalid("source and destination objects are the same"));
    }
    let copies = space.cell(&args[0])?.exists() && (may_replace || !space.cell_in(target.clone())?.exists());
    if copies {
        let fork = space.cell(&args[0])?.fork()?;
        space.cell_in(target)?.replace(fork)?;
    }
    Ok(Reply::count(copies))
}

pub(crate) fn msetnx(space: &mut Workspace, args: &[Bytes]) -> Answer {
    if args.len() % 2 == 1 {
        return Err(Error::Arity("msetnx"));
    }
    for key in args.iter().step_by(2) {
        if space.cell(key)?.exists() {
            return Ok(Reply::Integer(0));
        }
    }
    for pair in args.chunks(2) {
        space.cell(&pair[0])?.set(pair[1].clone(), None);
    }
    Ok(Reply::Integer(1))
}
