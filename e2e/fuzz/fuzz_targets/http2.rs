//! Feeds the target `http2` of `harness::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::fuzz::feed("http2", data));
