//! The library `bit`: operations on 32 bits, with signed results.

use mlua::{Lua, Result};

use crate::args::{Args, Library};

pub(crate) fn open(lua: &Lua) -> Result<()> {
    let bit = Library::open(lua, "bit")?;
    bit.add("tobit", |args| bits(args, 0))?;
    bit.add("bnot", |args| Ok(!bits(args, 0)?))?;
    bit.add("bswap", |args| bits(args, 0).map(i32::swap_bytes))?;
    bit.add("band", |args| fold(args, |a, b| a & b))?;
    bit.add("bor", |args| fold(args, |a, b| a | b))?;
    bit.add("bxor", |args| fold(args, |a, b| a ^ b))?;
    bit.add("lshift", |args| shift(args, i32::wrapping_shl))?;
    bit.add("rshift", |args| shift(args, |bits, by| bits.cast_unsigned().wrapping_shr(by).cast_signed()))?;
    bit.add("arshift", |args| shift(args, i32::wrapping_shr))?;
    bit.add("rol", |args| shift(args, i32::rotate_left))?;
    bit.add("ror", |args| shift(args, i32::rotate_right))?;
    bit.add("tohex", |args| {
        let (value, digits) = (bits(args, 0)?, if args.has(1) { bits(args, 1)? } else { 8 });
        let mut all = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
        Ok(all.split_off(8 - digits.unsigned_abs().min(8) as usize))
    })
}

fn bits(args: &Args, index: usize) -> Result<i32> {
    Ok(args.number(index)?.round_ties_even().rem_euclid(2_f64.powi(32)) as u32 as i32)
}

fn fold(args: &Args, join: fn(i32, i32) -> i32) -> Result<i32> {
    (1..args.values.len()).try_fold(bits(args, 0)?, |all, index| Ok(join(all, bits(args, index)?)))
}

fn shift(args: &Args, shift: fn(i32, u32) -> i32) -> Result<i32> {
    Ok(shift(bits(args, 0)?, bits(args, 1)?.cast_unsigned()))
}
