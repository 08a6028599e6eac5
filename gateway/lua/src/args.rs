//! Library functions: their arguments, with the coercions and errors of Lua's own.

use std::fmt::Display;

use mlua::{Error, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};

use crate::run::error;

/// The arguments of a library function. Indices count from 0.
pub(crate) struct Args<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) values: MultiValue,
    function: &'static str,
}

impl Args<'_> {
    pub(crate) fn has(&self, index: usize) -> bool {
        self.values.get(index).is_some_and(|value| !value.is_nil())
    }

    pub(crate) fn is_true(&self, index: usize) -> bool {
        self.has(index) && self.values[index] != Value::Boolean(false)
    }

    pub(crate) fn string(&self, index: usize) -> Result<mlua::LuaString> {
        self.lua.coerce_string(self.value(index))?.ok_or_else(|| self.expected(index, "string"))
    }

    pub(crate) fn number(&self, index: usize) -> Result<f64> {
        self.lua.coerce_number(self.value(index))?.ok_or_else(|| self.expected(index, "number"))
    }

    pub(crate) fn integer_or(&self, index: usize, default: i64) -> Result<i64> {
        if self.has(index) { self.number(index).map(truncated) } else { Ok(default) }
    }

    pub(crate) fn bad(&self, index: usize, why: impl Display) -> Error {
        error(self.lua, format_args!("bad argument #{} to '{}' ({why})", index + 1, self.function))
    }

    fn value(&self, index: usize) -> Value {
        self.values.get(index).cloned().unwrap_or_default()
    }

    fn expected(&self, index: usize, what: &str) -> Error {
        self.bad(index, format_args!("{what} expected, got {}", self.values.get(index).map_or("no value", type_name)))
    }
}

/// A global table of functions.
pub(crate) struct Library<'a> {
    lua: &'a Lua,
    pub(crate) table: Table,
}

impl<'a> Library<'a> {
    /// Opens the global table of the library `name`, and creates the table if it does not exist.
    pub(crate) fn open(lua: &'a Lua, name: &str) -> Result<Self> {
        let table = lua.globals().raw_get::<Option<Table>>(name)?.map_or_else(|| lua.create_table(), Ok)?;
        lua.globals().raw_set(name, &table)?;
        Ok(Self { lua, table })
    }

    pub(crate) fn add<R: IntoLuaMulti + 'static>(
        &self,
        function: &'static str,
        run: fn(&Args) -> Result<R>,
    ) -> Result<()> {
        self.table.raw_set(function, self.lua.create_function(move |lua, values| run(&Args { lua, values, function }))?)
    }
}

/// Lua 5.1 has one type of number, and mlua two.
pub(crate) fn number(value: &Value) -> Option<f64> {
    value.as_number().or(value.as_i64().map(|integer| integer as f64))
}

/// Truncates a number to an integer, as a cast in C does on x86-64.
pub(crate) fn truncated(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Formats a number as `%.{digits}g` does in C.
pub(crate) fn printed(number: f64, digits: usize) -> String {
    if number.fract() == 0.0 && number.abs() < 10_f64.powi(digits.min(15) as i32) {
        return number.to_string();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.to_lowercase() };
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    let trimmed = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    if (-4..digits as i32).contains(&exponent) {
        trimmed(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    }
}

pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        _ => value.type_name(),
    }
}

/// The number of keys of a table; and the largest, if all are positive integers.
pub(crate) fn shape(table: &Table) -> Result<(usize, Option<usize>)> {
    let (mut count, mut largest) = (0, Some(0));
    table.for_each(|key: Value, _: bool| {
        count += 1;
        largest = largest.zip(key.as_usize().filter(|key| *key > 0)).map(|(largest, key)| key.max(largest));
        Ok(())
    })?;
    Ok((count, largest))
}
