//! libFuzzer entry point for the `known_hosts` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::known_hosts(data));
