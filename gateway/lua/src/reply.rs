//! Replies, and their conversion to and from Lua values.

use bytes::Bytes;
use mlua::{IntoLua, Lua, Result, Table, Value};

use crate::DEPTH_MAX;
use crate::args::{number, truncated};
use crate::run::{Meter, Run};

/// The reply of a command or a script.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "they are the types of RESP3")]
pub enum Reply {
    Nil,
    Integer(i64),
    Bulk(Bytes),
    Status(String),
    Error(String),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// A map, as alternating names and values.
    Map(Vec<Reply>),
    Double(f64),
    Boolean(bool),
    BigNumber(String),
    Verbatim(String),
}

impl Reply {
    /// Converts a Lua value into a reply, without running any code of the script.
    pub(crate) fn of(lua: &Lua, value: &Value) -> Result<Self> {
        Converter { meter: Meter::new(lua), bytes: 0 }.value(value, 0)
    }
}

impl IntoLua for Reply {
    fn into_lua(self, lua: &Lua) -> Result<Value> {
        let (field, value) = match self {
            Self::Nil => return Ok(if Run::of(lua).is_resp3 { Value::Nil } else { Value::Boolean(false) }),
            Self::Integer(integer) => return Ok(Value::Number(integer as f64)),
            Self::Boolean(holds) => return Ok(Value::Boolean(holds)),
            Self::Bulk(bytes) => return lua.create_string(bytes).map(Value::String),
            Self::Array(items) => return items.into_lua(lua),
            Self::Status(text) => ("ok", text.into_lua(lua)?),
            Self::Error(text) => ("err", text.into_lua(lua)?),
            Self::BigNumber(text) => ("big_number", text.into_lua(lua)?),
            Self::Double(number) => ("double", Value::Number(number)),
            Self::Set(items) => ("set", Value::Table(lua.create_table_from(items.into_iter().map(|it| (it, true)))?)),
            Self::Map(items) => {
                let mut items = items.into_iter();
                ("map", Value::Table(lua.create_table_from(std::iter::from_fn(|| items.next().zip(items.next())))?))
            }
            Self::Verbatim(text) => {
                ("verbatim_string", Value::Table(lua.create_table_from([("format", "txt"), ("string", &text)])?))
            }
        };
        lua.create_table_from([(field, value)]).map(Value::Table)
    }
}

struct Converter<'a> {
    meter: Meter<'a>,
    bytes: usize,
}

impl Converter<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        self.count(value)?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
            Value::Boolean(holds) if Run::of(self.meter.lua).is_resp3 => Reply::Boolean(*holds),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == DEPTH_MAX => Reply::Error("ERR reached lua stack limit".into()),
            Value::Table(table) => return self.scalar(table)?.map_or_else(|| self.aggregate(table, depth + 1), Ok),
            other => number(other).map(truncated).map_or(Reply::Nil, Reply::Integer),
        })
    }

    fn scalar(&mut self, table: &Table) -> Result<Option<Reply>> {
        for (field, reply) in
            [("err", Reply::Error as fn(_) -> _), ("ok", Reply::Status), ("big_number", Reply::BigNumber)]
        {
            if let Some(text) = self.text(table, field)? {
                return Ok(Some(reply(text.replace(['\r', '\n'], " "))));
            }
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")? {
            return Ok(self.text(&verbatim, "format")?.and(self.text(&verbatim, "string")?).map(Reply::Verbatim));
        }
        Ok(number(&table.raw_get("double")?).map(Reply::Double))
    }

    fn aggregate(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        let mut items = Vec::new();
        let mut push = |value: Value| self.value(&value, depth).map(|item| items.push(item));
        if let Value::Table(map) = table.raw_get("map")? {
            // `for_each` would take one of Lua's 200 nested calls for each level.
            let mut push_both = |(name, value)| push(name).and_then(|()| push(value));
            map.pairs().try_for_each(|pair| push_both(pair?)).map(|()| Reply::Map(items))
        } else if let Value::Table(set) = table.raw_get("set")? {
            set.pairs::<Value, bool>().try_for_each(|pair| push(pair?.0)).map(|()| Reply::Set(items))
        } else {
            table.sequence_values().try_for_each(|value| push(value?)).map(|()| Reply::Array(items))
        }
    }

    fn text(&mut self, table: &Table, field: &str) -> Result<Option<String>> {
        let value: Value = table.raw_get(field)?;
        value.as_string().map(|text| self.count(&value).map(|()| text.to_string_lossy())).transpose()
    }

    fn count(&mut self, value: &Value) -> Result<()> {
        self.bytes += size_of::<Reply>() + value.as_string().map_or(0, |text| text.as_bytes().len());
        self.meter.count(1, self.bytes)
    }
}
