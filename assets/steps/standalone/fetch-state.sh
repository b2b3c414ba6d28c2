# shellcheck shell=sh
# Prints `FLEET REVISION SIZE`, then one base64 chunk of this server's state backup. Read-only.
# Facts: fetch output is limited to 1 MiB. A changed first line means that the backup was replaced between chunks.
fetch() {
    [ -s "$STATE/copy.json" ] || { say 'no state backup on this server' >&2; return 1; }
    printf '%s %s\n' "$(cat "$STATE/copy.of")" "$(stat -c %s "$STATE/copy.json")"
    tail -c "+$((POOLDECK_FROM + 1))" "$STATE/copy.json" | head -c "$POOLDECK_COUNT" | base64 -w 0
}
