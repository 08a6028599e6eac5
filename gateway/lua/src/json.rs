//! The library `cjson`. Strings are bytes, and need not be UTF-8. Settings last for one run.

mod decode;
mod encode;

use mlua::{Lua, Result, Value};

use crate::args::{Args, Library};
use crate::run::Run;

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    digits: usize,
    encode_depth: usize,
    decode_depth: usize,
    /// An array is sparse if its length exceeds both `sparse_safe` and its number of items times `sparse_ratio`.
    sparse_ratio: usize,
    sparse_safe: usize,
    is_sparse_an_object: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            digits: 14,
            encode_depth: 1_000,
            decode_depth: 1_000,
            sparse_ratio: 2,
            sparse_safe: 10,
            is_sparse_an_object: false,
        }
    }
}

pub(crate) fn open(lua: &Lua) -> Result<()> {
    const MOST: i64 = i32::MAX as i64;
    let cjson = Library::open(lua, "cjson")?;
    cjson.table.raw_set("null", Value::NULL)?;
    cjson.add("encode", |args| encode::encode(args.lua, only(args)?))?;
    cjson.add("decode", |args| only(args).and_then(|_| decode::decode(args.lua, &args.string(0)?.as_bytes())))?;
    cjson.add("encode_keep_buffer", |_| Ok(false))?;
    cjson.add("encode_number_precision", |args| set(args, 0, [1, 14], |it| &mut it.digits))?;
    cjson.add("encode_max_depth", |args| set(args, 0, [1, MOST], |it| &mut it.encode_depth))?;
    cjson.add("decode_max_depth", |args| set(args, 0, [1, MOST], |it| &mut it.decode_depth))?;
    cjson.add("encode_sparse_array", |args| {
        let ratio = set(args, 1, [0, MOST], |it| &mut it.sparse_ratio)?;
        let safe = set(args, 2, [0, MOST], |it| &mut it.sparse_safe)?;
        let converts = &mut Run::of(args.lua).json.is_sparse_an_object;
        if args.has(0) {
            *converts = args.is_true(0) && args.values[0].as_string().is_none_or(|word| word != "off");
        }
        Ok((*converts, ratio, safe))
    })
}

fn only<'a>(args: &'a Args) -> Result<&'a Value> {
    args.values.front().filter(|_| args.values.len() == 1).ok_or_else(|| args.bad(0, "expected 1 argument"))
}

fn set(args: &Args, index: usize, [least, most]: [i64; 2], field: fn(&mut Settings) -> &mut usize) -> Result<usize> {
    let old = *field(&mut Run::of(args.lua).json);
    let new = args.integer_or(index, old as i64)?;
    if !(least..=most).contains(&new) {
        return Err(args.bad(index, format_args!("expected integer between {least} and {most}")));
    }
    *field(&mut Run::of(args.lua).json) = new as usize;
    Ok(new as usize)
}
