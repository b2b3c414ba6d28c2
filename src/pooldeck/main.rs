//! The `pooldeck` binary.
//!
//! It only calls the library. Code here would compile its own copies of generic functions, which
//! slows the build.

fn main() -> std::process::ExitCode {
    pooldeck::start::main()
}
