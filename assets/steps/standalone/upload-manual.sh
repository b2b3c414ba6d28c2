# shellcheck shell=sh
# Stores the manual procedure from stdin as /var/lib/pooldeck/manual.sh; undo removes it. The file has no secrets and is
# world-readable, so that an operator without root can find it. Its first line has the run and event number.
# This script takes no lock, so it checks after writing whether a clean or release finished in the meantime.
check() {
    head -n 1 "$STATE/manual.sh" 2>/dev/null | grep -qF "($POOLDECK_MANUAL_VERSION)" ||
        unsatisfied 'the procedure is missing or outdated'
}

apply() {
    cat >"$STATE/manual.sh.new" || fail 'cannot write the manual procedure' 'free space on this server'
    chmod 644 "$STATE/manual.sh.new"
    mv -f "$STATE/manual.sh.new" "$STATE/manual.sh"
    [ -e "$STATE/claim" ] || {
        remove_state_copies
        fail 'the server was released during the upload' 'no action needed'
    }
    # A server pending cleanup needs the procedure even if an unverified clean has run.
    [ -z "${POOLDECK_NEEDS_CLEANUP:-}" ] || rm -f "$STATE/cleaned"
    [ ! -e "$STATE/cleaned" ] || { rm -f "$STATE/manual.sh"; say 'already clean'; return 0; }
    say "stored $(wc -c <"$STATE/manual.sh") bytes"
}

undo() { rm -f "$STATE/manual.sh" "$STATE/manual.sh.new"; }
