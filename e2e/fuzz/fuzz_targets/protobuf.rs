//! Feeds the target `protobuf` of `harness::fuzz`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| harness::fuzz::feed("protobuf", data));
