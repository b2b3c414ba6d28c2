#!/bin/sh
# Stands in for every fake command: passes the call to the test process, and executes its reply. See shell.rs.

# Claim the first free slot. With `set -C`, only one process can create the file.
set -C
slot=0
until printf '%s\0' "${0##*/}" "$@" 2>/dev/null >"$HARNESS_CALLS/$slot.args"; do
    slot=$(((slot + 1) % HARNESS_SLOTS))
done
set +C

call=$HARNESS_CALLS/$slot
case " $* " in
    *' -f - '* | */dev/stdin* | *' --set-selections '* | *' --noflush '*) "$HARNESS_TOOLS/cat" >"$call.stdin" ;;
esac
exec 8<>"$call.ready"
echo "$slot $$" >"$HARNESS_CALLS/requests"
read -r _ <&8
exec 8<&-
# shellcheck source=/dev/null
. "$HARNESS_CALLS/$$.reply"
