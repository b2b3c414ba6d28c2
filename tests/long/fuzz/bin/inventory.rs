//! libFuzzer entry point for the `inventory` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::inventory(data));
