//! libFuzzer entry point for the `cluster_output` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::cluster_output(data));
