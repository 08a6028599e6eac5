//! The library `struct`: values in the layout of a C struct. The defaults are those of x86-64, on every node.

use bytes::Buf;
use mlua::{Lua, MultiValue, Result, Value};

use crate::RESULTS_MAX;
use crate::args::{Args, Library};
use crate::run::{Meter, error};

const INTEGER_BYTES_MAX: usize = 32;

pub(crate) fn open(lua: &Lua) -> Result<()> {
    let library = Library::open(lua, "struct")?;
    library.add("pack", pack)?;
    library.add("unpack", unpack)?;
    library.add("size", |args| {
        let mut size = 0_usize;
        for_each_field(args, |field| match field {
            Field { letter: b's', .. } => Err(args.bad(0, "option 's' has no fixed size")),
            Field { letter: b'c', bytes: 0, .. } => Err(args.bad(0, "option 'c0' has no fixed size")),
            _ => {
                size = size.next_multiple_of(field.alignment) + field.bytes;
                Ok(())
            }
        })?;
        Ok(size)
    })
}

#[derive(Clone, Copy)]
struct Field {
    letter: u8,
    bytes: usize,
    alignment: usize,
    is_big_endian: bool,
}

impl Field {
    fn encode(self, number: f64) -> Vec<u8> {
        let bits = match self.letter {
            b'f' => (number as f32).to_bits().into(),
            b'd' => number.to_bits(),
            _ if number < 0.0 => number as i64 as u64,
            _ => number as u64,
        };
        let mut bytes = bits.to_le_bytes().to_vec();
        bytes.resize(self.bytes, 0);
        self.ordered(bytes)
    }

    fn decode(self, bytes: &[u8]) -> f64 {
        let mut bytes = &self.ordered(bytes.to_vec())[..];
        match self.letter {
            _ if self.bytes == 0 => 0.0,
            b'f' => bytes.get_f32_le().into(),
            b'd' => bytes.get_f64_le(),
            b'a'..=b'z' => bytes.get_int_le(self.bytes.min(8)) as f64,
            _ => bytes.get_uint_le(self.bytes.min(8)) as f64,
        }
    }

    fn ordered(self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn pack(args: &Args) -> Result<mlua::LuaString> {
    let (mut out, mut index, mut meter) = (Vec::new(), 0, Meter::new(args.lua));
    for_each_field(args, |field| {
        out.resize(out.len().next_multiple_of(field.alignment), 0);
        index += usize::from(field.letter != b'x');
        match field.letter {
            b'x' => out.push(0),
            b'c' | b's' => {
                let text = args.string(index)?;
                let text = text.as_bytes();
                let bytes = if field.bytes == 0 { text.len() } else { field.bytes };
                out.extend_from_slice(text.get(..bytes).ok_or_else(|| args.bad(index + 1, "string too short"))?);
                out.extend((field.letter == b's').then_some(0));
            }
            _ => out.extend(field.encode(args.number(index)?)),
        }
        meter.count(1, out.len())
    })?;
    args.lua.create_string(out)
}

/// Returns the values, and the position of the rest.
fn unpack(args: &Args) -> Result<MultiValue> {
    let (lua, data, mut values) = (args.lua, args.string(1)?, MultiValue::new());
    let (data, too_short) = (data.as_bytes(), || args.bad(1, "data string too short"));
    let at = usize::try_from(args.integer_or(2, 1)?).ok().and_then(|first| first.checked_sub(1));
    let mut at = at.ok_or_else(|| args.bad(2, "offset must be 1 or greater"))?;
    for_each_field(args, |field| {
        at = at.next_multiple_of(field.alignment);
        let rest = data.get(at..).ok_or_else(too_short)?;
        let length = match (field.letter, field.bytes) {
            (b's', _) => memchr::memchr(0, rest).ok_or_else(|| error(lua, "unfinished string in data"))?,
            (b'c', 0) => {
                let length = lua.coerce_number(values.pop_back().unwrap_or_default())?;
                length.ok_or_else(|| error(lua, "format 'c0' needs a previous size"))? as i64 as usize
            }
            (_, bytes) => bytes,
        };
        let bytes = rest.get(..length).ok_or_else(too_short)?;
        at += length + usize::from(field.letter == b's');
        match field.letter {
            b'x' => {}
            _ if values.len() == RESULTS_MAX => return Err(error(lua, "stack overflow (too many results)")),
            b'c' | b's' => values.push_back(Value::String(lua.create_string(bytes)?)),
            _ => values.push_back(Value::Number(field.decode(bytes))),
        }
        Ok(())
    })?;
    values.push_back(Value::Number((at + 1) as f64));
    Ok(values)
}

/// Parses the format, which is the first argument.
fn for_each_field(args: &Args, mut visit: impl FnMut(Field) -> Result<()>) -> Result<()> {
    let (lua, format) = (args.lua, args.string(0)?);
    let (format, mut meter) = (format.as_bytes(), Meter::new(lua));
    let (mut rest, mut alignment_max, mut is_big_endian) = (&format[..], 1, false);
    while let Some(&letter) = rest.split_off_first() {
        meter.count(1, 0)?;
        let bytes = match letter {
            b's' | b' ' | b'<' | b'>' => 0,
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => size(lua, &mut rest, 1)?,
            b'i' | b'I' => size(lua, &mut rest, 4)?,
            b'!' => size(lua, &mut rest, 8)?,
            _ => return Err(args.bad(0, format_args!("invalid format option '{}'", char::from(letter)))),
        };
        match letter {
            b' ' => {}
            b'<' | b'>' => is_big_endian = letter == b'>',
            b'!' if bytes.is_power_of_two() => alignment_max = bytes,
            b'!' => return Err(error(lua, format_args!("alignment {bytes} is not a power of 2"))),
            b'c' => visit(Field { letter, bytes, alignment: 1, is_big_endian })?,
            _ if bytes > INTEGER_BYTES_MAX => {
                return Err(error(
                    lua,
                    format_args!("integral size {bytes} is larger than limit of {INTEGER_BYTES_MAX}"),
                ));
            }
            _ => visit(Field { letter, bytes, alignment: bytes.clamp(1, alignment_max), is_big_endian })?,
        }
    }
    Ok(())
}

fn size(lua: &Lua, format: &mut &[u8], default: usize) -> Result<usize> {
    let digits;
    (digits, *format) = format.split_at(format.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let size = digits.iter().try_fold(0_i32, |size, digit| size.checked_mul(10)?.checked_add((digit - b'0').into()));
    Ok(if digits.is_empty() { default } else { size.ok_or_else(|| error(lua, "integral size overflow"))? as usize })
}
