//! Runs `api-session.sh` and `fence.sh` with real processes and sockets, in a throwaway root.

use std::{
    fs,
    io::{self, BufRead, BufReader, Write},
    net::TcpListener,
    process::{Child, ChildStdout, Command, Stdio},
    thread,
};

use pooldeck_external::ssh::scripts;
use pooldeck_model::{Script, ScriptVerb, script::exit};
use tempfile::TempDir;

/// Mounts the host's programs read-only in the directory `$1`, and runs the script `$2` there with the
/// verb `$3`. There is no systemd, so `systemctl` lists no units. After `chroot`, /proc would show other
/// paths for the files of a process in another namespace.
const ENTER_ROOT: &str = r#"
set -e
mount --bind "$1" "$1"
cd "$1"
for dir in usr etc/alternatives; do [ ! -d "/$dir" ] || mount --bind -o ro "/$dir" "$dir"; done
mount --rbind /proc proc
mount --rbind /dev dev
pivot_root . old
exec sh -c "systemctl() { :; }; . /$2" sh "$3"
"#;

/// A claimed control plane whose API server repeats what it receives.
struct ControlPlane {
    root: TempDir,
    /// Each test has its own, because a fence sees the processes of all tests.
    fleet: &'static str,
}

/// An open relay.
struct Session {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl ControlPlane {
    fn new(fleet: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || io::copy(&mut &stream, &mut &stream));
            }
        });

        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for directory in
            "old usr proc dev etc/alternatives etc/kubernetes var/lib/pooldeck".split(' ')
        {
            fs::create_dir_all(path(directory)).unwrap();
        }
        for link in ["bin", "sbin", "lib", "lib64"] {
            std::os::unix::fs::symlink(format!("usr/{link}"), path(link)).unwrap();
        }
        let kubeconfig = format!("    server: https://127.0.0.1:{port}\n");
        fs::write(path("etc/kubernetes/admin.conf"), kubeconfig).unwrap();
        let claim = format!("fleet={fleet}\nepoch=3\npool=web\n");
        fs::write(path("var/lib/pooldeck/claim"), claim).unwrap();
        Self { root, fleet }
    }

    fn command(&self, name: &'static str, verb: ScriptVerb, epoch: u32) -> Command {
        let on = if name == "fence" {
            "target"
        } else {
            "control-plane"
        };
        let script = Script::new(name, verb)
            .with("POOLDECK_FLEET", &self.fleet)
            .with("POOLDECK_EPOCH", &epoch)
            .with("POOLDECK_ON", &on)
            .with("POOLDECK_RUN", &7)
            .with("POOLDECK_STORE", &"test")
            .with("POOLDECK_HOLDER", &"ada on captain");
        let file = format!("{name}-{}-{epoch}", verb.as_str());
        let text = scripts::render(scripts::file, &script).unwrap();
        fs::write(self.root.path().join(&file), text).unwrap();

        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "sh", "-c", ENTER_ROOT, "sh"]);
        unshare.arg(self.root.path()).args([&file, verb.as_str()]);
        unshare
    }

    fn run(&self, name: &'static str, verb: ScriptVerb, epoch: u32) -> i32 {
        let output = self.command(name, verb, epoch).output().unwrap();
        output.status.code().unwrap()
    }

    fn open(&self, verb: ScriptVerb, epoch: u32) -> Session {
        let mut command = self.command("api-session", verb, epoch);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap());

        let mut greeting = String::new();
        output.read_line(&mut greeting).unwrap();
        assert!(greeting.starts_with("::session:: "), "{greeting}");
        Session { process, output }
    }
}

impl Session {
    fn reaches_api(&mut self) -> bool {
        let mut response = String::new();
        writeln!(self.process.stdin.as_ref().unwrap(), "request").is_ok()
            && self.output.read_line(&mut response).is_ok()
            && response == "request\n"
    }
}

impl Drop for Session {
    /// Waiting closes stdin, which must end the relay.
    fn drop(&mut self) {
        self.process.wait().unwrap();
    }
}

#[test]
fn fence_closes_only_the_writing_sessions_of_older_captains() {
    let host = ControlPlane::new("7e57000000000001");
    let mut older =
        [ScriptVerb::Apply, ScriptVerb::Undo, ScriptVerb::Fetch].map(|verb| host.open(verb, 3));
    let mut spared = [
        host.open(ScriptVerb::Check, 3),
        host.open(ScriptVerb::Apply, 4),
    ];
    assert!(older.iter_mut().all(Session::reaches_api));

    assert_eq!(host.run("fence", ScriptVerb::Check, 4), exit::UNSATISFIED);
    assert_eq!(host.run("fence", ScriptVerb::Apply, 4), exit::OK);
    assert_eq!(host.run("fence", ScriptVerb::Check, 4), exit::OK);

    assert!(!older.iter_mut().any(Session::reaches_api));
    assert!(spared.iter_mut().all(Session::reaches_api));
    for verb in [ScriptVerb::Apply, ScriptVerb::Fetch] {
        assert_eq!(host.run("api-session", verb, 3), exit::FENCED);
    }
}

#[test]
fn fence_that_was_interrupted_before_it_closed_a_session_is_not_done() {
    let fleet = "7e57000000000002";
    let host = ControlPlane::new(fleet);
    let mut older = host.open(ScriptVerb::Apply, 3);
    let state = host.root.path().join("var/lib/pooldeck");
    fs::write(state.join("claim"), format!("fleet={fleet}\nepoch=4\n")).unwrap();
    fs::write(state.join("epoch"), format!("{fleet} 4\n")).unwrap();

    assert_eq!(host.run("fence", ScriptVerb::Check, 4), exit::UNSATISFIED);
    assert_eq!(host.run("fence", ScriptVerb::Apply, 4), exit::OK);
    assert!(!older.reaches_api());
}
