//! Compilation of source text. Bytecode is never loaded: Lua does not verify it.

use mlua::{ChunkMode, Error, Function, Lua, Result};

use crate::TEXT_BYTES_MAX;

/// The name of every chunk.
pub(crate) const SOURCE: &str = "@user_script";

/// The caller has to give the function its environment.
pub(crate) fn compile(lua: &Lua, text: &[u8]) -> Result<Function> {
    let refuse = |message: &str| Err(Error::SyntaxError { message: message.into(), incomplete_input: false });
    if text.len() > TEXT_BYTES_MAX {
        return refuse("a script has at most 1 MiB");
    }
    if text.starts_with(b"\x1b") {
        return refuse("user_script:1: unexpected symbol near 'char(27)'");
    }
    // The parser does not protect this name from the collector (CVE-2025-49844).
    let _anchor = lua.create_string(SOURCE)?;
    lua.load(text).set_name(SOURCE).set_mode(ChunkMode::Text).into_function()
}
