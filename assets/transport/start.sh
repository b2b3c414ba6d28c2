# shellcheck shell=sh disable=SC2154
# Starts a transient systemd unit unless it is already running or has a result. Prints `eMESSAGE` on failure. The
# secret never goes into argv, another process's environment or persistent storage.
# Inputs: ROOT (parent directory of all units), UNIT, VERB, WRAP (unit.sh), SCRIPT, SECRET (may be empty).
umask 077
dir=$ROOT/$UNIT
start_failed() { printf 'e%s\n' "$(printf '%s' "$*" | tail -n 1)"; exit; }
mkdir -p "$dir" || start_failed "cannot create $dir"
# Serialize starts, so that two callers cannot write the same unit's files concurrently.
exec 7>"$ROOT/starting"
flock 7 || start_failed "cannot lock $ROOT/starting"
if [ ! -e "$dir/result" ] && [ ! -e "$dir/alive" ]; then
    {
        printf '%s\n' "$WRAP" >"$dir/unit" &&
            { proxies && printf '%s\n' "$SCRIPT"; } >"$dir/script" &&
            : >>"$dir/output" &&
            { [ -z "$SECRET" ] || printf '%s' "$SECRET" >"$dir/stdin"; }
    } || start_failed "cannot write to $dir"
    # systemd's default stop timeout is 90 s. kubectl and kubeadm need HOME.
    run_output=$(systemd-run --quiet --no-ask-password --unit="$UNIT" --remain-after-exit \
        --description='pooldeck step' --setenv=HOME=/root --property=TimeoutStopSec=10 \
        sh "$dir/unit" "$dir" "$VERB" 2>&1 7>&-) || {
        loaded=$(systemctl show --property=LoadState "$UNIT" 2>/dev/null)
        [ "$loaded" = LoadState=loaded ] || { rm -rf "$dir"; start_failed "systemd-run: $run_output"; }
        # The unit was already running, so nothing will read this copy of the secret.
        [ ! -e "$dir/alive" ] || rm -f "$dir/stdin"
    }
fi
exec 7>&-
unset SECRET SCRIPT WRAP
