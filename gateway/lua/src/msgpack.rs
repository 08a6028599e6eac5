//! The library `cmsgpack`: MessagePack without binary and extension types, as in Redis.

use bytes::{Buf, BufMut};
use mlua::{Lua, MultiValue, Result, Table, Value};

use crate::args::{Args, Library, number, shape};
use crate::run::{Meter, error};
use crate::{DEPTH_MAX, RESULTS_MAX};

/// The nesting depth at which a table is packed as nil.
const PACKED_DEPTH_MAX: usize = 16;

pub(crate) fn open(lua: &Lua) -> Result<()> {
    let cmsgpack = Library::open(lua, "cmsgpack")?;
    cmsgpack.add("pack", |args| {
        if args.values.is_empty() {
            return Err(error(args.lua, "bad argument #0 to 'pack' (MessagePack pack needs input.)"));
        }
        let mut packer = Packer { meter: Meter::new(args.lua), out: Vec::new() };
        args.values.iter().try_for_each(|value| packer.value(value, 0))?;
        args.lua.create_string(packer.out)
    })?;
    cmsgpack.add("unpack", |args| Ok(unpack(args, i64::MAX, 0)?.1))?;
    cmsgpack.add("unpack_one", |args| unpack(args, 1, args.integer_or(1, 0)?))?;
    cmsgpack.add("unpack_limit", |args| unpack(args, args.number(1)? as i64, args.integer_or(2, 0)?))
}

struct Packer<'a> {
    meter: Meter<'a>,
    out: Vec<u8>,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match (value, number(value)) {
            (_, Some(number)) if number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number) => {
                self.integer(number as i64);
            }
            (_, Some(number)) if f64::from(number as f32) == number => {
                self.put(0xca, (number as f32).to_bits().into(), 4)
            }
            (_, Some(number)) => self.put(0xcb, number.to_bits(), 8),
            (Value::Boolean(holds), _) => self.out.push(0xc2 + u8::from(*holds)),
            (Value::String(text), _) => {
                match text.as_bytes().len() {
                    length @ 0..32 => self.out.push(0xa0 + length as u8),
                    length => self.unsigned(0xd9, length as u64),
                }
                self.out.extend_from_slice(&text.as_bytes());
            }
            (Value::Table(table), _) if depth < PACKED_DEPTH_MAX => self.table(table, depth + 1)?,
            _ => self.out.push(0xc0),
        }
        self.meter.count(1, self.out.len())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (count, length) = shape(table)?;
        let is_array = length == Some(count);
        let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count {
            0..16 => self.out.push(short + count as u8),
            16..0x1_0000 => self.put(long, count as u64, 2),
            _ => self.put(long + 1, count as u64, 4),
        }
        if is_array {
            (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth))
        } else {
            table.for_each(|key, value| self.value(&key, depth).and_then(|()| self.value(&value, depth)))
        }
    }

    fn integer(&mut self, integer: i64) {
        match integer {
            -32..128 => self.out.push(integer as u8),
            128.. => self.unsigned(0xcc, integer as u64),
            _ => {
                let power = (0..3).find(|power| integer >> ((8 << power) - 1) == -1).unwrap_or(3);
                self.put(0xd0 + power, integer as u64, 1 << power);
            }
        }
    }

    /// The marks for 1, 2, 4 and 8 bytes follow each other.
    fn unsigned(&mut self, first_mark: u8, number: u64) {
        let power = (0..3).find(|power| number >> (8 << power) == 0).unwrap_or(3);
        self.put(first_mark + power, number, 1 << power);
    }

    fn put(&mut self, mark: u8, bits: u64, bytes: usize) {
        self.out.push(mark);
        self.out.put_uint(bits, bytes);
    }
}

/// Returns the offset of the rest, or -1 at the end; and the values.
fn unpack(args: &Args, limit: i64, offset: i64) -> Result<(i64, MultiValue)> {
    let (lua, text) = (args.lua, args.string(0)?);
    let text = text.as_bytes();
    if offset < 0 || limit < 0 {
        return Err(error(
            lua,
            format_args!("Invalid request to unpack with offset of {offset} and limit of {limit}."),
        ));
    }
    let beyond = || error(lua, format_args!("Start offset {offset} greater than input length {}.", text.len()));
    let mut unpacker = Unpacker { meter: Meter::new(lua), rest: text.get(offset as usize..).ok_or_else(beyond)? };
    let mut values = MultiValue::new();
    while !unpacker.rest.is_empty() && values.len() < limit as usize {
        if values.len() == RESULTS_MAX {
            return Err(error(lua, "too many return values at once; use unpack_one or unpack_limit instead."));
        }
        values.push_back(unpacker.value(0)?);
    }
    Ok((if unpacker.rest.is_empty() { -1 } else { (text.len() - unpacker.rest.len()) as i64 }, values))
}

struct Unpacker<'a> {
    meter: Meter<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        self.meter.count(1, 0)?;
        match self.take(1)?[0] {
            mark @ 0x80..=0x9f => self.table(mark < 0x90, (mark & 15).into(), depth),
            mark @ 0xdc..=0xdf => {
                self.unsigned(2 << (mark & 1)).and_then(|count| self.table(mark > 0xdd, count, depth))
            }
            mark => self.scalar(mark),
        }
    }

    fn scalar(&mut self, mark: u8) -> Result<Value> {
        let bytes = 1 << (mark & 3);
        Ok(match mark {
            0..=0x7f | 0xe0.. => Value::Number(mark.cast_signed().into()),
            0xa0..=0xbf => self.string((mark & 31).into())?,
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(mark == 0xc3),
            0xca => Value::Number(self.take(4)?.get_f32().into()),
            0xcb => Value::Number(self.take(8)?.get_f64()),
            0xcc..=0xcf => Value::Number(self.unsigned(bytes)? as f64),
            0xd0..=0xd3 => Value::Number(self.take(bytes)?.get_int(bytes) as f64),
            0xd9..=0xdb => self.unsigned(bytes / 2).and_then(|length| self.string(length))?,
            _ => return Err(error(self.meter.lua, "Bad data format in input.")),
        })
    }

    fn table(&mut self, is_map: bool, count: u64, depth: usize) -> Result<Value> {
        let lua = self.meter.lua;
        if depth == DEPTH_MAX {
            return Err(error(lua, "Too many nested data structures in input."));
        }
        let table = lua.create_table()?;
        for index in 1..=count {
            match if is_map { self.value(depth + 1)? } else { Value::Number(index as f64) } {
                Value::Nil => return Err(error(lua, "table index is nil")),
                Value::Number(key) if key.is_nan() => return Err(error(lua, "table index is NaN")),
                key => table.raw_set(key, self.value(depth + 1)?)?,
            }
        }
        Ok(Value::Table(table))
    }

    fn string(&mut self, length: u64) -> Result<Value> {
        self.meter.lua.create_string(self.take(length as usize)?).map(Value::String)
    }

    fn unsigned(&mut self, bytes: usize) -> Result<u64> {
        Ok(self.take(bytes)?.get_uint(bytes))
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..bytes).ok_or_else(|| error(self.meter.lua, "Missing bytes in input."))
    }
}
