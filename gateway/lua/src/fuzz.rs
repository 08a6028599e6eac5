//! Fuzzing: feeds arbitrary bytes to every parser of this crate.

use bytes::Bytes;

use crate::{Call, Host, Reply, Sandbox, Script, Stop};

/// Ends a pattern that takes exponential time.
const CHECKS_MAX: usize = 100;

const PARSE: &str = "
    local all, format, data = unpack(ARGV)
    local is_json, value = pcall(cjson.decode, all)
    if is_json then
        local is_finite, text = pcall(cjson.encode, value)
        if is_finite then assert(type(cjson.decode(text)) == type(value)) end
    end
    assert(cjson.decode(cjson.encode(all)) == all and cmsgpack.unpack(cmsgpack.pack(all)) == all)
    local is_packed, value = pcall(cmsgpack.unpack, all)
    if is_packed then pcall(cmsgpack.unpack, cmsgpack.pack(value)) end
    pcall(struct.size, format)
    pcall(struct.pack, format, select(2, pcall(struct.unpack, format, data)))
    pcall(string.match, data, format)
    loadstring(all)";

struct NoHost;

impl Host for NoHost {
    fn call(&mut self, _: Vec<Bytes>, _: bool) -> Option<Reply> {
        None
    }

    fn log(&mut self, _: u8, _: &str) {}
}

/// Reads the bytes as JSON, MessagePack and a script; and their first line as a format and a pattern for the rest.
///
/// # Panics
/// If the bytes reveal a bug.
#[doc(hidden)]
pub fn parse_any_bytes(sandbox: &mut Option<Sandbox>, bytes: &[u8]) {
    drop(Script::new(bytes));
    let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
    let args = [Some(bytes), lines.next(), lines.next()].map(|it| Bytes::copy_from_slice(it.unwrap_or_default()));
    let (mut checks, mut used) = (0..CHECKS_MAX, sandbox.take().unwrap_or_default());
    let call = Call { keys: &[], args: &args, seed: 0, monitor: Box::new(move |_| checks.next().is_some()) };
    let result = used.run(&Script::new(PARSE.as_bytes()).expect("it has no shebang"), call, &mut NoHost);
    assert!(matches!(result, Ok(Reply::Nil) | Err(Stop::Asked)), "{result:?}");
    *sandbox = used.recycled();
}
