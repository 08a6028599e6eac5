//! Any bytes as Redis commands.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_gateway::run_any_commands(bytes);
});
