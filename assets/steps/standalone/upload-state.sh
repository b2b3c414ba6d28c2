# shellcheck shell=sh
# Saves a backup of this pool's state, read from stdin as base64, replacing the previous one atomically.
# The backup has no secrets and is removed when the server's claim is released.
check() {
    [ "$(cat "$STATE/copy.of" 2>/dev/null)" = "$POOLDECK_FLEET $POOLDECK_REVISION" ] ||
        unsatisfied 'the state backup is missing or outdated'
}

apply() {
    umask 077
    rm -f "$STATE"/copy.new
    base64 -d >"$STATE/copy.new" || fail 'failed to write the state backup' 'free up disk space on this server'
    sync -d "$STATE/copy.new"
    mv -f "$STATE/copy.new" "$STATE/copy.json"
    write_file "$STATE/copy.of" 600 "$POOLDECK_FLEET $POOLDECK_REVISION"
    # This runs without the lock, so the claim may have been released in the meantime.
    [ -e "$STATE/claim" ] || {
        remove_state_copies
        fail 'the claim was released during the upload' 'no action is needed'
    }
    say "saved $(wc -c <"$STATE/copy.json") bytes"
}

undo() { remove_state_copies; }
