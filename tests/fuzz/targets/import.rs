//! Any bytes as the replies and the URL of a Redis that is imported.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_gateway::import::read_any_reply(bytes);
});
