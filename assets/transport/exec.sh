# shellcheck shell=sh disable=SC2154
# Runs a read-only script with a timeout and prints `MARK EXIT_CODE` after its output. Writes no files.
# Inputs: VERB, LIMIT (seconds), SCRIPT, SECRET (may be empty), MARK. With STREAM, the script reads the session's stdin.
exports=
! may_have_proxy || exports=$(proxies)
run_script() {
    # Pass the script on descriptor 3, which keeps it out of argv and leaves stdin for the secret.
    timeout -k 5 "$LIMIT" sh /dev/fd/3 "$VERB" 3<<END
$exports
$SCRIPT
END
}
if [ -n "${STREAM:-}" ]; then
    run_script
elif [ -n "$SECRET" ]; then
    printf '%s' "$SECRET" | run_script
else
    run_script </dev/null
fi
printf '\n%s %s\n' "$MARK" "$?"
