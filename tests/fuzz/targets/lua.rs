//! Any bytes for the parsers of scripts: JSON, MessagePack, struct formats, patterns and shebangs.

#![no_main]

use std::sync::Mutex;

static SANDBOX: Mutex<Option<quorate_lua::Sandbox>> = Mutex::new(None);

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_lua::parse_any_bytes(&mut SANDBOX.lock().expect("a panic ends the process"), bytes);
});
