# shellcheck shell=sh disable=SC2154
# Runs LOADER through sudo with at most one password attempt. Runs as the login user and writes no files.
# Inputs: MARK, LOADER. Waits for an empty line on stdin, then leaves stdin to sudo.
# Until the root shell starts, sudo's stderr goes to stdout, with these lines:
#   MARK prompt   sudo reads a password. sudo-rs adds text before it.
#   MARK root     the root shell has started.
#   MARK exit     sudo has exited without starting it.
# Facts: after a wrong password sudo prompts again, and pam_faillock counts end of file at that prompt as
# another failure. Only killing sudo avoids that.
run_sudo() {
    # -k neither uses nor leaves a timestamp, which other processes of the user could use.
    sh -c 'echo "$0 pid $$" >&2; exec sudo "$@"' "$MARK" -k -S -p "$MARK prompt
" sh -c "echo >&2; echo $MARK root >&2; $LOADER"
}
watch_sudo() {
    pid='' prompted=
    while IFS= read -r line || [ -n "$line" ]; do
        case $line in
            # Not always the first line: bash may warn about a missing locale.
            "$MARK pid "*) pid=${line##* } && continue ;;
            *"$MARK prompt")
                [ -z "$prompted" ] || kill -s KILL "$pid"
                prompted=1
                ;;
        esac
        printf '%s\n' "$line"
        [ "$line" != "$MARK root" ] || exec cat >&2
    done
    printf '%s exit\n' "$MARK"
}
read -r _ || exit
# Descriptor 4 is the session's stdout, and 5 carries sudo's exit code out of the pipeline.
{ code=$({ { run_sudo 2>&1 >&4 4>&- 5>&-; echo $? >&5; } | watch_sudo >&4; } 5>&1); } 4>&1
exit "$code"
