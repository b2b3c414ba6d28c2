//! `cargo xtask`: lists and runs every check, benchmark and generator.
//!
//! It has no dependencies, so that it compiles in a moment. `tests/long/run` defines the long suites.

#![expect(clippy::print_stderr, reason = "a command-line tool")]

use std::{
    env,
    io::{self, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode},
};

const LONG_SUITES: &str = "tests/long/run";

/// A name, a description and a shell script, in which `"$@"` are the remaining arguments.
type Task = (&'static str, &'static str, &'static str);

#[rustfmt::skip]
const CHECKS: &[Task] = &[
    ("test", "The everyday tests, as `cargo test`", r#"cargo test --locked "$@""#),
    ("exhaustive", "The same with the searches and the slow simulations of CI", r#"POOLDECK_EXHAUSTIVE=1 cargo test --locked "$@" -- --include-ignored --skip captures::"#),
    ("system", "The tests with a real sshd, tmux and etcd; needs root", r#"cargo test --locked --test system --features etcd "$@""#),
    ("ci", "Everything that CI runs; needs root", ".ci/run"),
    ("release", "The release set, or the given suites; records the results", r#"tests/long/release "$@""#),
];

#[rustfmt::skip]
const GENERATORS: &[Task] = &[
    ("snapshots", "Accept the current output of the snapshot tests", r#"INSTA_UPDATE=always cargo test --locked "$@""#),
    ("reference", "The CLI reference and the schema of the pools file", "UPDATE_DOCS=1 cargo test --locked --test cli --test declarative reference"),
    ("samples", "The `console` blocks of all documents, or of the given ones", r#"cargo build --locked && tests/xtask/samples "$binary" "$@""#),
    ("screenshots", "The README's images, or every screen in the given directory", r#"cargo build --locked && tests/xtask/screenshots "$binary" "$@""#),
    ("tutorial", "The tutorial's output, from the lab", "cargo build --locked && .ci/lab && POOLDECK=$binary UPDATE_DOCS=1 tests/lab/run tutorial"),
    ("store-fixture", "A store of the current format, for the upgrade tests", r#"cargo build --locked && tests/cli/stores/record "$binary""#),
    ("packages", "The deb and rpm packages and the archive", r#"assets/packaging/build "$@""#),
];

/// Benchmarks that need an input or a running lab, and so are no long suites.
#[rustfmt::skip]
const MEASUREMENTS: &[Task] = &[
    ("probe-cost", "The load on the given idle servers of a running lab", r#"benches/probe-cost "$@""#),
    ("sharing", "Autoscaling on the given trace", r#"cargo bench --locked --bench sharing -- "$@""#),
    ("microbenchmarks", "The inventory, the planner and the store", r#"cargo bench --locked --bench inventory --bench plan --bench store -- "$@""#),
];

const GROUPS: [(&str, &[Task]); 3] = [
    ("Checks", CHECKS),
    ("Generators", GENERATORS),
    ("Measurements", MEASUREMENTS),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let result = match arguments.first().map(String::as_str) {
        None | Some("help" | "--help" | "-h") => list(),
        Some(name) => Err(run(name, &arguments[1..])),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn list() -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(
        out,
        "Usage: cargo xtask TASK [ARGUMENT...]\n       cargo xtask SUITE[=VALUE]..."
    )?;
    for (heading, tasks) in GROUPS {
        writeln!(out, "\n{heading}:")?;
        for (name, description, _) in tasks {
            writeln!(out, "  {name:24} {description}")?;
        }
    }

    writeln!(out, "\nLong suites and benchmarks:")?;
    let suites = shell(&format!("{LONG_SUITES} --list")).output()?;
    for line in String::from_utf8_lossy(&suites.stdout).lines() {
        let (name, description) = line.split_once('\t').unwrap_or((line, ""));
        writeln!(out, "  {name:24} {description}")?;
    }
    Ok(())
}

/// Replaces this process with the task or the long suite called `name`. Returns only if that fails.
fn run(name: &str, arguments: &[String]) -> io::Error {
    let mut tasks = GROUPS.into_iter().flat_map(|(_, tasks)| tasks);
    match tasks.find(|(task, ..)| *task == name) {
        Some((.., script)) => shell(script).args(arguments).exec(),
        None => shell(&format!(r#"{LONG_SUITES} "$@""#))
            .arg(name)
            .args(arguments)
            .exec(),
    }
}

/// Returns a command that runs `script` in the repository's root, with `$binary` set to the debug build.
fn shell(script: &str) -> Command {
    let script = format!("binary=${{CARGO_TARGET_DIR:-target}}/debug/pooldeck\n{script}");
    // Not `env!`, because clones that share a target directory also share this binary.
    let manifest = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| "tests/xtask".into());
    let root = Path::new(&manifest).join("../..");

    let mut command = Command::new("bash");
    command.args(["-c", &script, "xtask"]).current_dir(root);

    // Cargo sets these for this program. Build scripts watch them, so another Cargo would rebuild ring.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}
