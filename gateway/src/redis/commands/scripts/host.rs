//! `redis.call`: the commands of a script run in its workspace.

use std::time::Instant;

use bytes::Bytes;
use quorate_lua::{Host, Reply as Lua};

use super::Access;
use crate::redis::commands::table;
use crate::redis::engine::Workspace;
use crate::redis::engine::scripts::limits::Limits;
use crate::redis::resp::{Answer, Error, Reply, float};

/// The commands that may run within `MULTI`, but not within a script.
const FORBIDDEN: [&str; 6] = ["client", "config", "role", "script", "unwatch", "wait"];

pub(crate) struct Commands<'a> {
    pub(crate) space: &'a mut Workspace,
    pub(crate) access: Access,
    pub(crate) limits: &'a Limits,
}

impl Host for Commands<'_> {
    fn call(&mut self, words: Vec<Bytes>, is_resp3: bool) -> Option<Lua> {
        let (begun, keys) = (Instant::now(), self.space.names().len());
        let reply = self.run(words).unwrap_or_else(Reply::Error);
        // The wait for a new key is not the script's time. The limit on keys bounds it.
        if self.space.names().len() > keys {
            self.limits.extend(begun.elapsed());
        }
        self.space.check().ok().map(|()| to_script(reply, is_resp3))
    }

    /// Logs a line of a script. Any user can write such lines, so by default none is shown, whatever its level.
    fn log(&mut self, level: u8, line: &str) {
        tracing::debug!(target: "quorate_gateway::redis::scripts::host", level, line, "script logs");
    }
}

impl Commands<'_> {
    fn run(&mut self, words: Vec<Bytes>) -> Answer {
        let (command, args) = table::find(words).map_err(|error| {
            Error::invalid(if matches!(error, Error::Arity(_)) {
                "Wrong number of args calling Redis command from script"
            } else {
                "Unknown Redis command called from script"
            })
        })?;
        let parent = command.name.split('|').next().unwrap_or_default();
        if !command.runs_within() || command.is_script() || FORBIDDEN.contains(&parent) {
            return Err(Error::invalid("This Redis command is not allowed from script"));
        }
        if self.access == Access::Read && command.writes() {
            return Err(Error::invalid("Write commands are not allowed from read-only scripts."));
        }
        self.space.run(command, &args)
    }
}

/// Converts a reply to the Lua value that a client of RESP2 or RESP3 would read.
fn to_script(reply: Reply, is_resp3: bool) -> Lua {
    let all = |items: Vec<Reply>| items.into_iter().map(|item| to_script(item, is_resp3)).collect::<Vec<_>>();
    match (reply, is_resp3) {
        (Reply::Status(text), _) => Lua::Status(text.into()),
        (Reply::Line(text), _) => Lua::Status(text),
        (Reply::Error(error), _) => Lua::Error(error.to_string()),
        (Reply::Integer(integer), _) => Lua::Integer(integer),
        (Reply::Bulk(bytes), _) => Lua::Bulk(bytes),
        (Reply::Nil | Reply::NilArray, _) => Lua::Nil,
        (Reply::Text(text) | Reply::Double(text) | Reply::BigNumber(text), false) => Lua::Bulk(text.into()),
        (Reply::Text(text), true) => Lua::Verbatim(text),
        (Reply::Double(text), true) => Lua::Double(text.parse().unwrap_or(f64::NAN)),
        (Reply::BigNumber(text), true) => Lua::BigNumber(text),
        (Reply::Boolean(holds), true) => Lua::Boolean(holds),
        (Reply::Boolean(holds), false) => Lua::Integer(holds.into()),
        (Reply::Map(pairs), _) => {
            let fields = pairs.into_iter().flat_map(|(name, value)| [Reply::bulk(name), value]);
            to_script(Reply::Fields(fields.collect()), is_resp3)
        }
        (Reply::Set(items), true) => Lua::Set(all(items)),
        (Reply::Fields(items) | Reply::Named(items), true) => Lua::Map(all(items)),
        (Reply::Pairs(items), true) | (Reply::Named(items), false) => {
            Lua::Array(all(items).chunks(2).map(|pair| Lua::Array(pair.to_vec())).collect())
        }
        (Reply::Array(items) | Reply::Push(items), _)
        | (Reply::Set(items) | Reply::Fields(items) | Reply::Pairs(items), false) => Lua::Array(all(items)),
    }
}

pub(crate) fn to_client(reply: Lua) -> Reply {
    let all = |items: Vec<Lua>| items.into_iter().map(to_client).collect();
    match reply {
        Lua::Nil => Reply::Nil,
        Lua::Integer(integer) => Reply::Integer(integer),
        Lua::Bulk(bytes) => Reply::Bulk(bytes),
        Lua::Status(text) => Reply::Line(text),
        Lua::Error(text) => Reply::Error(Error::Verbatim(text.into())),
        Lua::Array(items) => Reply::Array(all(items)),
        Lua::Set(items) => Reply::Set(all(items)),
        Lua::Map(items) => Reply::Fields(all(items)),
        Lua::Double(number) if number.is_nan() => Reply::Double("nan".into()),
        Lua::Double(number) => Reply::Double(float::printed(number)),
        Lua::Boolean(holds) => Reply::Boolean(holds),
        Lua::BigNumber(text) => Reply::BigNumber(text),
        Lua::Verbatim(text) => Reply::Text(text),
    }
}
