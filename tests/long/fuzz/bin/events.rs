//! libFuzzer entry point for the `events` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::events(data));
