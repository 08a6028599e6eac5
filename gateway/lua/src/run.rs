//! The state of one run of a script, its limits, and its errors.
//!
//! A [`Stop`] ends the script, and the script must not be able to catch it. So a stop is raised as a Lua error, and
//! also remembered. All code that catches an error passes the error to [`caught`], which raises a stop again.

use std::fmt::Display;

use mlua::{AppDataRefMut, Error, IntoLua, Lua, Result, Value};

use crate::compile::SOURCE;
use crate::redis::CommandError;
use crate::{BUFFER_BYTES_MAX, json};

/// The number of steps after which a library function asks the monitor whether to go on.
const STEPS: usize = 4_096;

/// The most stack frames that are searched for a line of the script.
const FRAMES_MAX: usize = 16;

/// A callback that the sandbox often asks whether a script may continue. Its argument is the number of bytes that the
/// script has allocated.
pub type Monitor = Box<dyn FnMut(usize) -> bool + Send>;

/// Why a script was stopped. The script cannot catch a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The script's monitor or host has asked to stop the script.
    #[error("the script was stopped")]
    Asked,
    /// The script has reached a limit on memory.
    #[error("a script uses at most 64 MiB of memory, and 32 MiB for one reply, command or encoded value")]
    Memory,
    /// The script has reached a limit of the interpreter.
    #[error("the script has too many values or calls on its stack")]
    Stack,
}

#[derive(Default)]
pub(crate) struct Run {
    pub(crate) monitor: Option<Monitor>,
    pub(crate) bytes_before: usize,
    pub(crate) stop: Option<Stop>,
    /// Where the last error was caught.
    pub(crate) line: Option<usize>,
    pub(crate) is_resp3: bool,
    pub(crate) random: u64,
    pub(crate) json: json::Settings,
}

impl Run {
    pub(crate) fn of(lua: &Lua) -> AppDataRefMut<'_, Self> {
        lua.app_data_mut().expect("a sandbox always has a run")
    }

    pub(crate) fn stop(&mut self, why: Stop) -> Error {
        Error::external(*self.stop.get_or_insert(why))
    }
}

/// Counts the steps of a library function, in which Lua calls no hook.
pub(crate) struct Meter<'a> {
    pub(crate) lua: &'a Lua,
    steps: usize,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(lua: &'a Lua) -> Self {
        Self { lua, steps: 0 }
    }

    /// Fails if the script must end. The function holds `buffer_bytes` outside of Lua.
    pub(crate) fn count(&mut self, steps: usize, buffer_bytes: usize) -> Result<()> {
        self.steps += steps;
        if self.steps < STEPS && buffer_bytes <= BUFFER_BYTES_MAX {
            return Ok(());
        }
        self.steps = 0;
        check(self.lua, buffer_bytes)
    }
}

/// Fails if the script must end.
pub(crate) fn check(lua: &Lua, buffer_bytes: usize) -> Result<()> {
    let mut run = Run::of(lua);
    if buffer_bytes > BUFFER_BYTES_MAX {
        return Err(run.stop(Stop::Memory));
    }
    let bytes = lua.used_memory().saturating_sub(run.bytes_before) + buffer_bytes;
    let may_go_on = run.stop.is_none() && run.monitor.as_mut().is_none_or(|monitor| monitor(bytes));
    if may_go_on { Ok(()) } else { Err(run.stop(Stop::Asked)) }
}

/// An error that the script can catch.
pub(crate) fn error(lua: &Lua, message: impl Display) -> Error {
    Error::runtime(placed(lua, message))
}

/// Converts a caught error into the value that the script may see. Fails if the script must end.
pub(crate) fn caught(lua: &Lua, error: Value) -> Result<Value> {
    check(lua, 0)?;
    Run::of(lua).line = line(lua);
    match &error {
        Value::Error(error) => match cause(error) {
            Error::MemoryError(_) => Err(Run::of(lua).stop(Stop::Memory)),
            Error::StackError => Err(Run::of(lua).stop(Stop::Stack)),
            Error::RuntimeError(message) => message.as_str().into_lua(lua),
            error => match error.downcast_ref() {
                Some(CommandError(text)) => lua.create_table_from([("err", text.as_str())]).map(Value::Table),
                None => error.to_string().into_lua(lua),
            },
        },
        Value::String(text) if text == "not enough memory" => Err(Run::of(lua).stop(Stop::Memory)),
        // A panic also ends with these errors: mlua raises the panic again in each call of the error handler.
        Value::String(text) if text == "C stack overflow" || text == "error in error handling" => {
            Err(Run::of(lua).stop(Stop::Stack))
        }
        Value::String(text) if text.as_bytes().starts_with(b"@environment:") => {
            placed(lua, text.to_string_lossy().split_once(' ').unwrap_or_default().1).into_lua(lua)
        }
        _ => Ok(error),
    }
}

pub(crate) fn cause(error: &Error) -> &Error {
    if let Error::CallbackError { cause: inner, .. } = error { cause(inner) } else { error }
}

fn placed(lua: &Lua, message: impl Display) -> String {
    line(lua).map_or_else(|| message.to_string(), |line| format!("user_script:{line}: {message}"))
}

fn line(lua: &Lua) -> Option<usize> {
    let own =
        |frame: &mlua::debug::Debug| frame.current_line().filter(|_| frame.source().source.as_deref() == Some(SOURCE));
    (1..FRAMES_MAX).map_while(|level| lua.inspect_stack(level, own)).flatten().next()
}
