//! `cjson.encode`. A table whose keys are all positive integers is an array, and an empty one an object.

use mlua::{Error, Lua, Result, Table, Value};

use super::Settings;
use crate::DEPTH_MAX;
use crate::args::{number, printed, shape, type_name};
use crate::run::{Meter, Run, error};

pub(super) fn encode(lua: &Lua, value: &Value) -> Result<mlua::LuaString> {
    let mut encoder = Encoder { meter: Meter::new(lua), settings: Run::of(lua).json, out: Vec::new() };
    encoder.value(value, 0)?;
    lua.create_string(encoder.out)
}

struct Encoder<'a> {
    meter: Meter<'a>,
    settings: Settings,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match (value, number(value)) {
            (_, Some(number)) if number.is_finite() => self.put(printed(number, self.settings.digits)),
            (_, Some(_)) => Err(self.refuse("number", "must not be NaN or Inf")),
            (Value::Nil | Value::LightUserData(_), _) => self.put("null"),
            (Value::Boolean(holds), _) => self.put(if *holds { "true" } else { "false" }),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Table(table), _) => self.table(table, depth + 1),
            _ => Err(self.refuse(type_name(value), "type not supported")),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let Settings { encode_depth, sparse_ratio, sparse_safe, is_sparse_an_object, .. } = self.settings;
        if depth > encode_depth.min(DEPTH_MAX) {
            return Err(error(self.meter.lua, format_args!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (count, length) = shape(table)?;
        self.meter.count(count, self.out.len())?;
        match length {
            Some(0) => self.put("{}"),
            Some(length) if sparse_ratio == 0 || length <= sparse_safe.max(count * sparse_ratio) => {
                for index in 1..=length {
                    self.put(if index == 1 { "[" } else { "," })?;
                    self.value(&table.raw_get(index)?, depth)?;
                }
                self.put("]")
            }
            Some(_) if !is_sparse_an_object => Err(self.refuse("table", "excessively sparse array")),
            _ => {
                let mut before = "{";
                // `for_each` would take one of Lua's 200 nested calls for each level.
                for pair in table.pairs() {
                    let (key, value) = pair?;
                    self.put(std::mem::replace(&mut before, ","))?;
                    self.key(&key)?;
                    self.value(&value, depth)?;
                }
                self.put("}")
            }
        }
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        match (key, number(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (_, Some(number)) => self.string(printed(number, self.settings.digits).as_bytes())?,
            _ => return Err(self.refuse(type_name(key), "table key must be a number or string")),
        }
        self.put(":")
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        self.put("\"")?;
        text.iter().try_for_each(|&byte| match byte {
            b'"' | b'\\' | b'/' => self.put([b'\\', byte]),
            8..=10 | 12 | 13 => self.put([b'\\', b"btn fr"[usize::from(byte - 8)]]),
            0..32 | 127 => self.put(format!("\\u{byte:04x}")),
            _ => self.put([byte]),
        })?;
        self.put("\"")
    }

    fn put(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        self.out.extend_from_slice(bytes.as_ref());
        self.meter.count(1, self.out.len())
    }

    fn refuse(&self, what: &str, why: &str) -> Error {
        error(self.meter.lua, format_args!("Cannot serialise {what}: {why}"))
    }
}
