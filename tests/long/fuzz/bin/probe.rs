//! libFuzzer entry point for the `probe` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::probe(data));
