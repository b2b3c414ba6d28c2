//! The `pooldeck` binary.
//!
//! All code is in the library, so that generic code that both would use is compiled only once.

fn main() -> std::process::ExitCode {
    pooldeck::start::main()
}
