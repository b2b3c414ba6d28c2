# shellcheck shell=sh
# Removes a pool's files from this server and restores the settings that prepare changed. Packages stay installed.
# Irreversible, idempotent and safe to rerun after an interruption. The functions are in cleanup-lib.sh.
# Never flushes a firewall, removes etcd data that pooldeck did not create, or acts on another cluster's node.
# include: cleanup-lib
apply() {
    remove_kubernetes
    undo_prepare
    remove_local_volumes
    rm -f "$STATE/made"
    # Background uploads still in flight see this marker and discard their file.
    : >"$STATE/cleaned"
    rm -f "$STATE/manual.sh"
    say 'cleaned'
}

# Unlike the final verification, this also checks pooldeck's own change records.
check() {
    [ ! -e "$STATE/made" ] || { unsatisfied 'the record of changes still exists'; return; }
    [ ! -e "$STATE/kept" ] || { unsatisfied 'the original settings are not restored'; return; }
    # A stopped containerd is not an unknown result: apply starts it.
    traces=$(list_leftovers) || ! systemctl -q is-active containerd || inconclusive "$traces"
    [ -z "$traces" ] || unsatisfied "$traces"
}
