//! Expiry commands: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use bytes::Bytes;
use quorate_client::Command;

use super::collections::number;
use crate::redis::engine::{Cell, Edit};
use crate::redis::resp::{Answer, Error, Reply, integer, option, shown};

/// The unit of a time argument.
#[derive(Clone, Copy)]
pub(crate) struct Unit {
    ms: i64,
    is_from_now: bool,
}

pub(crate) const EX: Unit = Unit { ms: 1_000, is_from_now: true };
pub(crate) const PX: Unit = Unit { ms: 1, is_from_now: true };
pub(crate) const EXAT: Unit = Unit { ms: 1_000, is_from_now: false };
pub(crate) const PXAT: Unit = Unit { ms: 1, is_from_now: false };

impl Unit {
    pub(crate) fn named(name: &str) -> Option<Self> {
        let units = [("ex", EX), ("px", PX), ("exat", EXAT), ("pxat", PXAT)];
        units.into_iter().find_map(|(known, unit)| (known == name).then_some(unit))
    }

    /// Converts a positive time argument to milliseconds since 1970.
    pub(crate) fn positive(self, cell: &Cell, number: &[u8], command: &str) -> Result<i64, Error> {
        let number = integer(number)?;
        self.at_ms(cell, number).filter(|_| number > 0).ok_or_else(|| invalid(command))
    }

    fn at_ms(self, cell: &Cell, number: i64) -> Option<i64> {
        number.checked_mul(self.ms)?.checked_add(self.origin_ms(cell))
    }

    fn origin_ms(self, cell: &Cell) -> i64 {
        if self.is_from_now { cell.now_ms } else { 0 }
    }
}

fn invalid(command: &str) -> Error {
    format!("invalid expire time in '{command}' command").into()
}

pub(crate) fn expire(cell: &mut Cell, args: &[Bytes], unit: Unit, command: &str) -> Answer {
    let mut given = [false; 4];
    for word in &args[1..] {
        let index = ["nx", "xx", "gt", "lt"].iter().position(|name| *name == option(word));
        given[index.ok_or_else(|| format!("Unsupported option {}", shown(word)))?] = true;
    }
    let [nx, xx, gt, lt] = given;
    if nx && (xx || gt || lt) {
        return Err(Error::invalid("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if gt && lt {
        return Err(Error::invalid("GT and LT options at the same time are not compatible"));
    }
    let at_ms = unit.at_ms(cell, integer(&args[0])?).ok_or_else(|| invalid(command))?;
    if given == [false; 4] {
        let command = if at_ms > cell.now_ms { Command::Expire(Some(at_ms.unsigned_abs())) } else { Command::Delete };
        cell.native = Some(Edit(command, number));
    }
    let stays = match cell.expires_ms() {
        Some(old_ms) => nx || (gt && at_ms <= old_ms) || (lt && at_ms >= old_ms),
        None => xx || gt || !cell.exists(),
    };
    if !stays {
        cell.expire(Some(at_ms));
    }
    Ok(Reply::count(!stays))
}

pub(crate) fn persist(cell: &mut Cell, _: &[Bytes]) -> Answer {
    Ok(Reply::count(cell.expires_ms().inspect(|_| cell.expire(None)).is_some()))
}

pub(crate) fn ttl(cell: &mut Cell, unit: Unit) -> Answer {
    Ok(Reply::Integer(match cell.expires_ms() {
        Some(at_ms) => (at_ms - unit.origin_ms(cell)).max(0).saturating_add(unit.ms / 2) / unit.ms,
        None if cell.exists() => -1,
        None => -2,
    }))
}
