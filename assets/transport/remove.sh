# shellcheck shell=sh disable=SC2154,SC2086
# Stops the named units and removes their files.
# Inputs: ROOT, UNITS (space-separated), MARK.
systemctl stop $UNITS >/dev/null 2>&1
systemctl reset-failed $UNITS >/dev/null 2>&1
for unit in $UNITS; do rm -rf "${ROOT:?}/${unit:?}"; done
printf '\n%s 0\n' "$MARK"
