//! libFuzzer entry point for the `node_output` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::node_output(data));
