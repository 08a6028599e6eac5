//! String and counter commands.

use bytes::Bytes;
use quorate_client::{Command, Kind};
use quorate_protocol::limits::VALUE_BYTES_MAX;

use super::collections::{first_popped, number};
use super::expiry::Unit;
use super::streams;
use crate::redis::engine::{Cell, Edit};
use crate::redis::resp::{Answer, Error, OK, Reply, SYNTAX, float, integer, option};

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct Options<'a> {
    /// `NX`, `XX` or `IFEQ` with its value.
    condition: Option<(String, Option<&'a Bytes>)>,
    /// `KEEPTTL`, `PERSIST`, or a unit with its number.
    expiry: Option<(String, Option<&'a Bytes>)>,
    wants_old: bool,
}

impl<'a> Options<'a> {
    fn read(args: &'a [Bytes], is_set: bool) -> Result<Self, Error> {
        let (mut options, mut args) = (Self::default(), args.iter());
        while let Some(name) = args.next().map(|word| option(word)) {
            let (field, argument) = match (name.as_str(), is_set) {
                ("get", true) => {
                    options.wants_old = true;
                    continue;
                }
                ("nx" | "xx", true) => (&mut options.condition, None),
                ("ifeq", true) => (&mut options.condition, Some(args.next().ok_or(SYNTAX)?)),
                ("keepttl", true) | ("persist", false) => (&mut options.expiry, None),
                _ if Unit::named(&name).is_some() => (&mut options.expiry, Some(args.next().ok_or(SYNTAX)?)),
                _ => return Err(SYNTAX),
            };
            // An option may be repeated, but not contradicted.
            if field.as_ref().is_some_and(|(earlier, _)| *earlier != name) {
                return Err(SYNTAX);
            }
            *field = Some((name, argument));
        }
        Ok(options)
    }

    fn expires_ms(&self, cell: &Cell, command: &str) -> Result<Option<i64>, Error> {
        let given = self.expiry.as_ref().and_then(|(name, number)| Unit::named(name).zip(*number));
        given.map(|(unit, number)| unit.positive(cell, number, command)).transpose()
    }
}

pub(crate) fn get(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::value(cell.value()?))
}

/// Reads one key for `MGET`, which answers nil for a key of another type instead of an error.
pub(crate) fn string_or_nil(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::value(cell.value().unwrap_or_default()))
}

pub(crate) fn set(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let options = Options::read(&args[1..], true)?;
    let expires_ms = match options.expiry {
        Some((_, None)) => cell.expires_ms(),
        _ => options.expires_ms(cell, "set")?,
    };
    let old = options.wants_old.then(|| get(cell, args)).transpose()?;
    let holds = match options.condition {
        None => true,
        Some((_, Some(expected))) => cell.value()?.as_ref() == Some(expected),
        Some((name, None)) => cell.exists() == (name == "xx"),
    };
    if holds {
        cell.set(args[0].clone(), expires_ms);
    }
    Ok(old.unwrap_or(if holds { OK } else { Reply::Nil }))
}

pub(crate) fn setnx(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let is_absent = !cell.exists();
    if is_absent {
        cell.set(args[0].clone(), None);
    }
    Ok(Reply::count(is_absent))
}

pub(crate) fn setex(cell: &mut Cell, args: &[Bytes], unit: Unit, command: &str) -> Answer {
    cell.set(args[1].clone(), Some(unit.positive(cell, &args[0], command)?));
    Ok(OK)
}

pub(crate) fn getset(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let old = cell.value()?;
    cell.set(args[0].clone(), None);
    Ok(Reply::value(old))
}

pub(crate) fn getdel(cell: &mut Cell, _: &[Bytes]) -> Answer {
    cell.native = Some(Edit(Command::Take, first_popped));
    Ok(Reply::value(cell.value()?.inspect(|_| _ = cell.delete())))
}

pub(crate) fn getex(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let options = Options::read(args, false)?;
    let Some(value) = cell.value()? else { return Ok(Reply::Nil) };
    let expires_ms = options.expires_ms(cell, "getex")?;
    if options.expiry.is_some() && expires_ms.or(cell.expires_ms()).is_some() {
        cell.expire(expires_ms);
    }
    Ok(Reply::Bulk(value))
}

pub(crate) fn del(cell: &mut Cell, _: &[Bytes]) -> Answer {
    cell.native = Some(Edit(Command::Delete, number));
    Ok(Reply::count(cell.delete()))
}

pub(crate) fn delifeq(cell: &mut Cell, args: &[Bytes]) -> Answer {
    Ok(Reply::count(cell.value()?.as_ref() == args.first() && cell.delete()))
}

pub(crate) fn exists(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::count(cell.exists()))
}

pub(crate) fn type_of(cell: &mut Cell, _: &[Bytes]) -> Answer {
    if streams::is_stream(cell) {
        return Ok(Reply::Status("stream"));
    }
    Ok(Reply::Status(if cell.exists() { cell.kind().map_or("string", Kind::name) } else { "none" }))
}

pub(crate) fn memory_usage(cell: &mut Cell, args: &[Bytes]) -> Answer {
    match args {
        [] => {}
        [name, count] if option(name) == "samples" && integer(count)? >= 0 => {}
        _ => return Err(SYNTAX),
    }
    Ok(if cell.exists() { Reply::count(cell.size()) } else { Reply::Nil })
}

pub(crate) fn strlen(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::count(cell.value()?.unwrap_or_default().len()))
}

pub(crate) fn append(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let end = cell.value()?.unwrap_or_default().len();
    write_at(cell, end, &args[0])
}

pub(crate) fn getrange(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let (first, last) = (integer(&args[0])?, integer(&args[1])?);
    let value = cell.value()?.unwrap_or_default();
    let index = |given: i64| {
        let distance = usize::try_from(given.unsigned_abs()).unwrap_or(usize::MAX);
        if given < 0 { value.len().saturating_sub(distance) } else { distance }
    };
    let range = index(first)..index(last).saturating_add(1).min(value.len());
    let is_empty = range.is_empty() || (last < first && first < 0);
    Ok(Reply::Bulk(if is_empty { Bytes::new() } else { Bytes::copy_from_slice(&value[range]) }))
}

pub(crate) fn setrange(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let offset = usize::try_from(integer(&args[0])?).or(Err(Error::invalid("offset is out of range")))?;
    if args[1].is_empty() { strlen(cell, args) } else { write_at(cell, offset, &args[1]) }
}

fn write_at(cell: &mut Cell, offset: usize, bytes: &[u8]) -> Answer {
    let (value, end) = (cell.value()?, offset.saturating_add(bytes.len()));
    if end > VALUE_BYTES_MAX {
        return Err(Error::invalid("string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    let mut value = value.unwrap_or_default().to_vec();
    value.resize(end.max(value.len()), 0);
    value[offset..end].copy_from_slice(bytes);
    cell.modify(value);
    strlen(cell, &[])
}

/// Returns the amount that `INCR` and `INCRBY` add, or with `sign` -1 the amount that `DECR` and `DECRBY` add.
pub(crate) fn amount(sign: i64, args: &[Bytes]) -> Result<i64, Error> {
    let amount = args.first().map_or(Ok(1), |amount| integer(amount))?;
    amount.checked_mul(sign).ok_or(Error::invalid("decrement would overflow"))
}

pub(crate) fn add<const SIGN: i64>(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let amount = amount(SIGN, args)?;
    let sum = cell.value()?.map_or(Ok(0), |value| integer(&value))?.checked_add(amount);
    let sum = sum.ok_or(Error::invalid("increment or decrement would overflow"))?;
    cell.modify(sum.to_string());
    Ok(Reply::Integer(sum))
}

pub(crate) fn incrbyfloat(cell: &mut Cell, args: &[Bytes]) -> Answer {
    let sum = float::sum(cell.value()?.as_deref().unwrap_or(b"0"), &args[0])?;
    cell.modify(sum);
    get(cell, args)
}
