//! A Lua state that runs one script after the other, and keeps them compiled.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState};

use crate::compile::{SOURCE, compile};
use crate::run::{Run, caught, cause, check};
use crate::{Host, InvalidScript, MEMORY_BYTES_MAX, Monitor, Reply, Script, Stop};
use crate::{bit, json, msgpack, pattern, redis, structs};

/// The number of instructions after which the monitor is asked. A single instruction can copy megabytes.
const INSTRUCTIONS: u32 = 200;

/// The memory above which a sandbox runs garbage collection after a script. If half of this amount remains in use, the
/// sandbox is not used again.
const IDLE_BYTES_MAX: usize = 4 << 20;

/// Runs scripts on the calling thread, which needs 2 MiB of stack.
pub struct Sandbox {
    lua: Lua,
    /// The function that runs a script, as `environment.lua` returns it.
    run: Function,
    is_clean: Function,
    /// The compiled functions, by the digest of their script.
    compiled: Table,
    was_stopped: bool,
}

/// The inputs of one run of a script.
pub struct Call<'a> {
    /// The script's `KEYS`.
    pub keys: &'a [Bytes],
    /// The script's `ARGV`.
    pub args: &'a [Bytes],
    /// The seed of `math.random`.
    pub seed: u64,
    /// The monitor of the run, which is dropped when the run ends.
    pub monitor: Monitor,
}

impl Default for Sandbox {
    fn default() -> Self {
        Self::open().expect("the libraries load while memory has no limit")
    }
}

impl Sandbox {
    fn open() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        lua.set_app_data(Run::default());
        for open in [bit::open, json::open, msgpack::open, pattern::open, redis::open, structs::open] {
            open(&lua)?;
        }
        let load = lua.create_function(|lua, text: mlua::LuaString| {
            check(lua, 0)?;
            match compile(lua, &text.as_bytes()) {
                Err(Error::SyntaxError { message, .. }) => Ok(Err(message)),
                compiled => compiled.map(Ok),
            }
        })?;
        let environment = lua.load(include_str!("environment.lua")).set_name("=@environment");
        let (run, is_clean) = environment.call((lua.create_function(caught)?, load))?;
        let compiled = lua.create_table()?;
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS);
        lua.set_global_hook(triggers, |lua, _| check(lua, 0).map(|()| VmState::Continue))?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Self { lua, run, is_clean, compiled, was_stopped: false })
    }

    /// Compiles a script, unless this sandbox has compiled the script before.
    ///
    /// # Errors
    /// The script is not valid Lua.
    pub fn compile(&mut self, script: &Script) -> Result<(), InvalidScript> {
        self.function(script).map(drop).map_err(|error| match error {
            Error::SyntaxError { message, .. } => InvalidScript::Syntax { message },
            error => InvalidScript::Syntax { message: error.to_string() },
        })
    }

    /// Runs a script that [compiles](Self::compile). An error that it raises is a reply.
    ///
    /// # Errors
    /// The script was stopped. The commands that it has called should be undone.
    pub fn run(&mut self, script: &Script, call: Call, host: &mut dyn Host) -> Result<Reply, Stop> {
        let Call { keys, args, seed, monitor } = call;
        let bytes_before = self.lua.used_memory();
        *Run::of(&self.lua) = Run { monitor: Some(monitor), bytes_before, random: seed, ..Run::default() };
        // A panic of mlua must end only the script.
        let result = catch_unwind(AssertUnwindSafe(|| self.execute(script, [keys, args], host)));
        let result = match (std::mem::take(&mut *Run::of(&self.lua)).stop, result) {
            (Some(stop), _) => Err(stop),
            (None, Ok(Ok(reply))) => Ok(reply),
            (None, Ok(Err(error))) if matches!(cause(&error), Error::MemoryError(_)) => Err(Stop::Memory),
            (None, _) => Err(Stop::Stack),
        };
        self.was_stopped |= result.is_err();
        result
    }

    /// Returns the sandbox for reuse, if it is small and no script has left a trace in it. Call this between any two
    /// runs.
    pub fn recycled(self) -> Option<Self> {
        let is_small = || {
            self.lua.used_memory() < IDLE_BYTES_MAX
                || self.lua.gc_collect().is_ok() && self.lua.used_memory() < IDLE_BYTES_MAX / 2
        };
        (!self.was_stopped && self.is_clean.call(()).unwrap_or(false) && is_small()).then_some(self)
    }

    fn function(&self, script: &Script) -> mlua::Result<Function> {
        if let Some(function) = self.compiled.raw_get(script.sha())? {
            return Ok(function);
        }
        let function = compile(&self.lua, script.body())?;
        self.compiled.raw_set(script.sha(), &function)?;
        Ok(function)
    }

    fn execute(&self, script: &Script, lists: [&[Bytes]; 2], host: &mut dyn Host) -> mlua::Result<Reply> {
        let lua = &self.lua;
        let [keys, args] = lists.map(|words| lua.create_sequence_from(words.iter().map(mlua::LuaString::wrap)));
        let (has_returned, value): (bool, Value) =
            redis::with_host(lua, host, || self.run.call((self.function(script)?, keys?, args?)))?;
        if has_returned {
            return Reply::of(lua, &value);
        }
        // Lua calls no error handler when memory runs out.
        let line = Run::of(lua).line;
        let text = match caught(lua, value)? {
            Value::Table(table) => {
                lua.coerce_string(table.raw_get("err")?)?.map_or("ERR unknown error".into(), |it| it.to_string_lossy())
            }
            Value::String(text) => format!("ERR {}", text.display()),
            other => format!("ERR {}", other.to_string()?),
        };
        let place = line.map(|line| format!(", on {SOURCE}:{line}")).unwrap_or_default();
        Ok(Reply::Error(format!("{text} script: {}{place}.", script.sha())))
    }
}
