//! Feeds the target `apply` of `harness::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::fuzz::feed("apply", data));
