//! The library `redis`, and a `math.random` whose state belongs to the run.

use std::cell::RefCell;

use bytes::Bytes;
use mlua::{Error, Lua, MultiValue, Result, Table, Value};

use crate::args::{Args, Library, number, printed};
use crate::run::{Run, check, error};
use crate::{Reply, Stop, sha1_hex};

/// The length in bytes after which a line of the log is cut.
const LOGGED_BYTES_MAX: usize = 1_024;

const CONSTANTS: [(&str, i32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_00_00),
];

/// The host of a script, which is the script's only way to affect the world.
pub trait Host {
    /// Runs a command of at least one word, and answers in the types of that protocol. None ends the script.
    fn call(&mut self, words: Vec<Bytes>, is_resp3: bool) -> Option<Reply>;

    /// Takes a line of `redis.log`. The levels go from 0, for debugging, to 3.
    fn log(&mut self, level: u8, message: &str);
}

/// An error that has its code, such as `WRONGTYPE`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CommandError(pub(crate) String);

pub(crate) fn open(lua: &Lua) -> Result<()> {
    let redis = Library::open(lua, "redis")?;
    CONSTANTS.into_iter().try_for_each(|(name, value)| redis.table.raw_set(name, value))?;
    redis.table.raw_set("REDIS_VERSION", "7.0.0")?;
    redis.add("status_reply", |args| Ok(line(args, Reply::Status)))?;
    redis.add("error_reply", |args| {
        Ok(line(args, |text| {
            let text = text.strip_prefix('-').unwrap_or(&text).trim_end_matches(['\r', '\n']);
            Reply::Error(if text.contains(' ') { text.into() } else { format!("ERR {text}") })
        }))
    })?;
    redis.add("sha1hex", |args| {
        require(args.values.len() == 1, "wrong number of arguments")?;
        Ok(args.string(0).map_or_else(|_| sha1_hex(b""), |text| sha1_hex(&text.as_bytes())))
    })?;
    redis.add("setresp", |args| {
        require(args.values.len() == 1, "redis.setresp() requires one argument.")?;
        let version = args.integer_or(0, 0).unwrap_or(0);
        require(matches!(version, 2 | 3), "RESP version must be 2 or 3.")?;
        Run::of(args.lua).is_resp3 = version == 3;
        Ok(())
    })?;
    redis.add("replicate_commands", |_| Ok(true))?;
    redis.add("set_repl", |args| {
        require(args.values.len() == 1, "redis.set_repl() requires one argument.")?;
        let is_known = matches!(args.integer_or(0, 0)?, 0..=3);
        require(is_known, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
    })?;
    redis.add("breakpoint", |_| Ok(false))?;
    redis.add("debug", |_| Ok(()))?;

    let math = Library::open(lua, "math")?;
    math.add("random", random)?;
    math.add("randomseed", |args| {
        args.number(0).map(|seed| Run::of(args.lua).random = (seed as i64 as u64) << 16 | 0x330E)
    })
}

/// Lets scripts reach a host during some work.
pub(crate) fn with_host<T>(lua: &Lua, host: &mut dyn Host, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let (host, redis) = (RefCell::new(host), lua.globals().raw_get::<Table>("redis")?);
    let pcall = |lua: &Lua, values| call(lua, values, *host.borrow_mut());
    lua.scope(|scope| {
        let raising = |lua: &Lua, values| match pcall(lua, values)? {
            Reply::Error(text) => Err(Error::external(CommandError(text))),
            reply => Ok(reply),
        };
        redis.raw_set("call", scope.create_function(raising)?)?;
        redis.raw_set("pcall", scope.create_function(pcall)?)?;
        redis.raw_set("log", scope.create_function(|lua, values| log(lua, values, *host.borrow_mut()))?)?;
        work()
    })
}

fn call(lua: &Lua, values: MultiValue, host: &mut dyn Host) -> Result<Reply> {
    check(lua, values.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len()).sum())?;
    let word = |value| match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        other => number(&other).map(|number| printed(number, 17).into()),
    };
    let Some(words) = values.into_iter().map(word).collect::<Option<Vec<_>>>() else {
        return Ok(Reply::Error("ERR Lua redis lib command arguments must be strings or integers".into()));
    };
    if words.is_empty() {
        return Ok(Reply::Error("ERR Please specify at least one argument for this redis lib call".into()));
    }
    let mut run = Run::of(lua);
    host.call(words, run.is_resp3).ok_or_else(|| run.stop(Stop::Asked))
}

fn log(lua: &Lua, values: MultiValue, host: &mut dyn Host) -> Result<()> {
    require(values.len() > 1, "redis.log() requires two arguments or more.")?;
    let level = lua.coerce_number(values[0].clone())?;
    let level = level.ok_or_else(|| refusal("First argument must be a number (log level)."))?;
    require((0.0..4.0).contains(&level), "Invalid debug level.")?;
    let mut line = Vec::new();
    for value in values.into_iter().skip(1) {
        if let Some(text) = lua.coerce_string(value)? {
            line.extend(text.as_bytes().iter().chain(b" ").take(LOGGED_BYTES_MAX - line.len()));
        }
    }
    host.log(level as u8, String::from_utf8_lossy(&line).trim_end());
    Ok(())
}

fn line(args: &Args, reply: fn(String) -> Reply) -> Reply {
    match args.values.front() {
        Some(Value::String(text)) if args.values.len() == 1 => reply(text.to_string_lossy()),
        _ => Reply::Error("ERR wrong number or type of arguments".into()),
    }
}

/// The generator is `lrand48` of POSIX, so a seed gives the same numbers as in Redis.
fn random(args: &Args) -> Result<f64> {
    const RANGE: u64 = i32::MAX as u64;
    let state = Run::of(args.lua).random.wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) % (1 << 48);
    Run::of(args.lua).random = state;
    let fraction = ((state >> 17) % RANGE) as f64 / RANGE as f64;
    let (least, most) = match args.values.len() {
        0 => return Ok(fraction),
        1 => (1.0, args.number(0)?.trunc()),
        2 => (args.number(0)?.trunc(), args.number(1)?.trunc()),
        _ => return Err(error(args.lua, "wrong number of arguments")),
    };
    if least > most {
        return Err(args.bad(args.values.len() - 1, "interval is empty"));
    }
    Ok((fraction * (most - least + 1.0)).floor() + least)
}

fn require(holds: bool, message: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(refusal(message)) }
}

fn refusal(message: &str) -> Error {
    Error::external(CommandError(format!("ERR {message}")))
}
