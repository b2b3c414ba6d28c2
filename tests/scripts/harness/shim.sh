#!/bin/sh
# Stands in for every fake command: passes the call to the test process, and executes its reply. See shell.rs.
call=$HARNESS_CALLS/$$
printf '%s\0' "${0##*/}" "$@" >"$call.args"
case " $* " in
    *' -f - '* | */dev/stdin* | *' --set-selections '* | *' --noflush '*) "$HARNESS_TOOLS/cat" >"$call.stdin" ;;
esac
"$HARNESS_TOOLS/mkfifo" "$call.ready"
exec 8<>"$call.ready"
echo $$ >"$HARNESS_CALLS/requests"
read -r _ <&8
exec 8<&-
# shellcheck source=/dev/null
. "$call.reply"
