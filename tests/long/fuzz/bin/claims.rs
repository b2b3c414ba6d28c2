//! libFuzzer entry point for the `claims` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::claims(data));
