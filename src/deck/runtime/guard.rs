
use std::{
    io::Write,
    os::unix::process::CommandExt,
    process::{ChildStdin, Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::process::{getpgid, getpgrp, getppid, getsid};

/// Reads `true` or `false` (terminal acquired) from stdin until EOF, then prints `$1` if it was
/// still acquired.
///
/// It acts only while one of the process groups in `$2` is in the foreground. Most shells reset the
/// tty modes themselves, so `stty sane` runs only if they stay unchanged. SIGTTOU is ignored
/// because the script changes the terminal from the background.
const GUARD_SCRIPT: &str = r#"trap '' HUP INT QUIT TERM TSTP TTIN TTOU
exec 3<&1
back() { read -r _ _ _ _ _ _ _ front _ </proc/$$/stat && case " $1 " in *" $front "*) ;; *) false ;; esac; }
while read -r taken; do modes=; [ "$taken" = true ] && modes=$(stty -g <&3); done
[ "$modes" ] && back "$2" || exit 0
printf %s "$1"
sleep 0.2
back "$2" && [ "$(stty -g <&3)" = "$modes" ] && stty sane <&3"#;

static GUARD_STDIN: Mutex<Option<ChildStdin>> = Mutex::new(None);

/// Starts the guard shell. Failure is ignored, since a normal exit restores the terminal anyway.
pub fn spawn_guard(acquired: &AtomicBool, leave: &str) {
    let shell = Command::new("sh")
        .args(["-c", GUARD_SCRIPT, "sh", leave, &owner_groups()])
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        // Survive signals sent to this process group.
        .process_group(0)
        .spawn();
    if let Ok(shell) = shell {
        *GUARD_STDIN.lock().unwrap_or_else(PoisonError::into_inner) = shell.stdin;
        notify_guard(acquired);
    }
}

/// Returns the process groups of this process, its parent and the session leader.
fn owner_groups() -> String {
    let parent = getppid().and_then(|parent| getpgid(Some(parent)).ok());
    let groups = [Some(getpgrp()), parent, getsid(None).ok()].into_iter();
    let groups: Vec<String> = groups.flatten().map(|it| it.to_string()).collect();
    groups.join(" ")
}

/// Reads `acquired` under the lock, so that the last line sent is always current.
pub fn notify_guard(acquired: &AtomicBool) {
    if let Some(pipe) = &mut *GUARD_STDIN.lock().unwrap_or_else(PoisonError::into_inner) {
        drop(writeln!(pipe, "{}", acquired.load(Ordering::SeqCst)));
    }
}
