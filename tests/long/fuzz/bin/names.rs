//! libFuzzer entry point for the `names` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::names(data));
