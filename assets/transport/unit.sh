# shellcheck shell=sh
# The main process of a unit: `sh unit DIR VERB`. Runs the step's script with the secret on stdin, then atomically
# writes `result`. It holds a lock on `alive`, so follow.sh notices immediately when it exits or is killed.
exec 8>"$1/alive.new" && flock 8 && mv "$1/alive.new" "$1/alive" || exit
if [ -e "$1/stdin" ]; then
    # Unlink the secret once it is open, so that only this process can read it.
    exec <"$1/stdin"
    rm -f "$1/stdin"
else
    exec </dev/null
fi
cd / || exit
sh "$1/script" "$2" >>"$1/output" 2>&1 8>&-
code=$?
read -r boot </proc/sys/kernel/random/boot_id
printf '%s %s\n' "$code" "$boot" >"$1/result.new" && mv "$1/result.new" "$1/result"
exit "$code"
