//! Runs shell code, and serves its calls of fake commands.
//!
//! Each fake command is a link to `shim.sh`, which saves its arguments in one of the [`SLOTS`], writes
//! the slot's number and its process ID to a FIFO, and waits for a reply. Besides them, `PATH` has only
//! [`TOOLS`], so a script cannot reach this machine's `systemctl`, `ip` or `umount`.

use std::{
    fs::{self, File, OpenOptions},
    io::{BufRead, BufReader, Write},
    os::unix::{fs::symlink, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use rustix::fs::{CWD, FileType, Mode, StatVfsMountFlags, mknodat, statvfs};
use tempfile::TempDir;

use super::{
    Call, Reply, Root,
    root::{give_to_script, unprivileged_id},
};

/// The real programs that scripts can use. They only compute, or act on the paths that they are given.
const TOOLS: &str = "awk base64 basename cat chmod cksum cmp comm cp cut date diff dirname du echo env find \
    flock grep gzip head install ln ls md5sum mkdir mkfifo mktemp mv od paste printenv readlink realpath rm rmdir sed seq \
    sh sha256sum sort stat tac tail tar tee test touch tr uniq wc xargs";

/// How many calls can wait for a reply at once. Each slot has a FIFO that this process creates, because
/// a shim would have to start `mkfifo` for that.
const SLOTS: usize = 8;

/// Only keeps a failing test from hanging.
const SCRIPT_TIMEOUT: Duration = Duration::from_mins(10);

/// Precedes every script. A real timeout could expire on a busy machine.
const PRELUDE: &str = r#"id() { echo 0; }
timeout() {
    [ "$1" != -k ] || shift 2
    shift
    command "$@"
}
"#;

/// The `sh` of the Debian family and that of the RHEL family, which also evaluates commands in arithmetic.
pub const SHELLS: [&[&str]; 2] = [&["/bin/sh"], &["/bin/bash", "--posix"]];

/// Stands for the byte 0xFF in a [`Reply`], whose text must be UTF-8.
pub const BYTE_FF: char = '\u{f8ff}';

/// The exit code of a script, and its standard output and error as one text.
#[derive(Debug, Clone)]
pub struct Output {
    pub code: i32,
    pub text: String,
}

/// A temporary directory with a [`Root`], the shim and the real tools.
pub(super) struct Sandbox {
    directory: TempDir,
    pub root: Root,
    /// One of [`SHELLS`].
    pub shell: &'static [&'static str],
}

impl Sandbox {
    pub fn new() -> Self {
        let directory = tempfile::tempdir_in(temporary_directory()).unwrap();
        give_to_script(directory.path());
        let tools = directory.path().join("tools");
        fs::create_dir(&tools).unwrap();
        give_to_script(&tools);
        for name in TOOLS.split_whitespace() {
            if let Some(program) = find_program(name) {
                symlink(program, tools.join(name)).unwrap();
            }
        }
        // If this process wrote the file, a child of another test could inherit the descriptor, and
        // executing the file would fail with ETXTBSY.
        let shim = directory.path().join("shim");
        let source = shim.with_extension("sh");
        fs::write(&source, include_str!("shim.sh")).unwrap();
        let mut install = Command::new("install");
        assert!(install.arg(source).arg(shim).status().unwrap().success());

        let root = Root::create(&directory.path().join("root"));
        root.link("/bin", tools);
        Self {
            directory,
            root,
            shell: SHELLS[0],
        }
    }

    /// Runs `code` with `sh` until it exits, and then kills its background jobs. The paths in `code`
    /// must already have the [prefix](Root::add_prefix).
    ///
    /// # Panics
    ///
    /// If `code` hangs, or reports a command that does not exist.
    pub fn run(
        &self,
        code: &str,
        argument: &str,
        stdin: &[u8],
        mut serve: impl FnMut(Call) -> Reply,
    ) -> Output {
        let calls = tempfile::tempdir_in(self.directory.path()).unwrap();
        give_to_script(calls.path());
        let file = |name: &str| calls.path().join(name);
        let script = format!("{PRELUDE}{code}");
        fs::write(file("script"), script).unwrap();
        fs::write(file("stdin"), stdin).unwrap();
        for slot in 0..SLOTS {
            create_fifo(&file(&format!("{slot}.ready")));
        }
        create_fifo(&file("requests"));
        let requests = open_fifo(&file("requests"));
        let mut output = OpenOptions::new();
        let output = output.append(true).create(true).open(file("output"));
        let output = output.unwrap();
        for name in ["script", "stdin", "output"] {
            give_to_script(&file(name));
        }

        let group = ProcessGroup::new();
        let mut shell = Command::new(self.shell[0]);
        shell
            .args(&self.shell[1..])
            .arg(file("script"))
            .arg(argument)
            .current_dir(self.root.real_path(""))
            .env_clear()
            .env("PATH", self.root.add_prefix("/usr/bin:/bin"))
            .env("TMPDIR", self.root.real_path("/tmp"))
            .env("HARNESS_CALLS", calls.path())
            .env("HARNESS_SLOTS", SLOTS.to_string())
            .env("HARNESS_TOOLS", self.directory.path().join("tools"))
            .stdin(File::open(file("stdin")).unwrap())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .process_group(group.id());
        if let Some(id) = unprivileged_id() {
            shell.uid(id).gid(id);
        }
        let mut shell = shell.spawn().unwrap();
        let status = thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                let status = shell.wait().unwrap();
                (&requests).write_all(b"exited\n").unwrap();
                status
            });

            // Dropping the sender kills the group, so that a panic in a fake also ends the waiter.
            let (_serving, finished) = mpsc::channel::<()>();
            scope.spawn(move || {
                finished.recv_timeout(SCRIPT_TIMEOUT).unwrap_err();
                drop(group);
            });

            let lines = BufReader::new(&requests).lines().map(Result::unwrap);
            for request in lines.take_while(|line| line != "exited") {
                let (slot, pid) = request.split_once(' ').unwrap();
                self.answer(&file(slot), &file(&format!("{pid}.reply")), &mut serve);
            }
            waiter.join().unwrap()
        });

        let text = fs::read(file("output")).unwrap();
        let text = self.root.strip_prefix(&String::from_utf8_lossy(&text));
        assert!(
            !text.lines().any(is_missing_command),
            "the script needs another tool or fake:\n{text}"
        );
        let Some(code) = status.code() else {
            panic!("the script was killed, probably because it hung:\n{text}");
        };
        Output { code, text }
    }

    /// Serves the shim whose files are named `slot` with an extension, and frees the slot.
    fn answer(&self, slot: &Path, reply_file: &Path, serve: impl FnOnce(Call) -> Reply) {
        let read = |extension| {
            let content = fs::read(slot.with_extension(extension)).unwrap_or_default();
            self.root.strip_prefix(&String::from_utf8_lossy(&content))
        };
        let args = read("args");
        let mut args = args.split_terminator('\0').map(str::to_owned);
        let reply = serve(Call {
            program: args.next().unwrap(),
            args: args.collect(),
            stdin: read("stdin"),
        });
        let quote = |text: &str| self.root.add_prefix(text).replace('\'', r"'\''");
        let code = match reply {
            Reply::Exit {
                code,
                stdout,
                stderr,
            } => format!(
                "printf %s '{}'; printf %s '{}' >&2; exit {code}",
                quote(&stdout),
                quote(&stderr)
            ),
            Reply::RunReal => r#"exec "$HARNESS_TOOLS/${0##*/}" "$@""#.to_owned(),
            Reply::HangAfter(stdout) => format!(
                r#"printf %s '{}'; "$HARNESS_TOOLS/mkfifo" "$call.$$.hang"; : <"$call.$$.hang""#,
                quote(&stdout)
            ),
        };
        let parts: Vec<_> = code.split(BYTE_FF).map(str::as_bytes).collect();
        fs::write(reply_file, parts.join(&0xff)).unwrap();
        give_to_script(reply_file);

        // The slot gets a new FIFO, so that its next user cannot read this shim's notification.
        let fifo = slot.with_extension("ready");
        let mut ready = open_fifo(&fifo);
        fs::remove_file(&fifo).unwrap();
        create_fifo(&fifo);
        let stdin = slot.with_extension("stdin");
        if stdin.exists() {
            fs::remove_file(stdin).unwrap();
        }
        fs::remove_file(slot.with_extension("args")).unwrap();

        ready.write_all(b"\n").unwrap();
    }
}

/// A process group that is killed when this is dropped, or when the test process dies.
struct ProcessGroup {
    leader: Child,
}

impl ProcessGroup {
    fn new() -> Self {
        let mut leader = Command::new("/bin/sh");
        leader.args(["-c", "read -r _; kill -KILL 0"]).env_clear();
        let leader = leader.stdin(Stdio::piped()).process_group(0).spawn();
        Self {
            leader: leader.unwrap(),
        }
    }

    fn id(&self) -> i32 {
        self.leader.id().try_into().unwrap()
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `wait` closes the leader's standard input first.
        self.leader.wait().unwrap();
    }
}

/// Returns the first of `/dev/shm`, `TMPDIR` and `/tmp` that a script can use.
fn temporary_directory() -> PathBuf {
    // Small files are much cheaper to create in memory. Containers often mount this with `noexec`.
    let memory = Path::new("/dev/shm");
    let unusable = StatVfsMountFlags::NOEXEC | StatVfsMountFlags::RDONLY;
    if statvfs(memory).is_ok_and(|mount| !mount.f_flag.intersects(unusable)) && !memory.is_symlink()
    {
        return memory.to_owned();
    }

    let directory = std::env::temp_dir();
    // Scripts do not quote their constant paths, so a space in the prefix would redirect an `rm -rf`.
    let is_plain = directory.to_str().is_some_and(|path| {
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"_./-".contains(&byte);
        path.starts_with('/') && path.bytes().all(is_safe)
    });
    // Root's own directory may be closed to `nobody`.
    if is_plain && unprivileged_id().is_none() {
        directory
    } else {
        PathBuf::from("/tmp")
    }
}

fn create_fifo(path: &Path) {
    mknodat(CWD, path, FileType::Fifo, Mode::RWXU, 0).unwrap();
    give_to_script(path);
}

/// Opens both ends of a FIFO, which does not block on Linux (fifo(7)).
fn open_fifo(path: &Path) -> File {
    let mut options = OpenOptions::new();
    options.read(true).write(true).open(path).unwrap()
}

fn find_program(name: &str) -> Option<PathBuf> {
    let system = ["/usr/bin", "/bin"].map(PathBuf::from);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = system.into_iter().chain(std::env::split_paths(&path));
    let mut programs = directories.map(|directory| directory.join(name));
    programs.find(|program| program.exists())
}

/// Whether `line` is the error of dash or Bash for an unknown command.
fn is_missing_command(line: &str) -> bool {
    line.contains("/script: ") && line.ends_with(" not found")
}
