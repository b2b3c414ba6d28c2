# shellcheck shell=sh
# Reports past captain activity for `pooldeck recover`: epoch, state backup, running units and applied steps.
# Read-only: it has only a check, which needs neither the lock nor a claim.
# Facts: unit names start with pooldeck- and the 16-digit fleet ID. `applied` is in chronological order, and one run
# adds fewer than 400 lines to it.
check() {
    printf 'epoch %s\n' "$(cat "$STATE/epoch" 2>/dev/null)"
    printf 'backup %s\n' "$(cat "$STATE/copy.of" 2>/dev/null)"
    systemctl list-units --type=service --state=running,activating,deactivating --plain --no-legend \
        'pooldeck-????????????????-*' 2>/dev/null |
        while read -r unit _; do printf 'unit %s\n' "$unit"; done
    [ -e "$STATE/applied" ] || return 0
    printf 'idle %s\n' "$(($(date +%s) - $(stat -c %Y "$STATE/applied")))"
    awk '$1 + 0 > last { last = $1 + 0 } END { print "last", last + 0 }' "$STATE/applied"
    tail -n 400 "$STATE/applied" | sed 's/^/applied /'
}
