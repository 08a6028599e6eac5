//! Any bytes as an HTTP request.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    quorate_gateway::read_any_request(bytes);
});
