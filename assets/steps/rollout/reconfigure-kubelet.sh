# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Updates the kubelet's drop-in and restarts the kubelet if that changes it.
# If it does not start, the drop-in is restored.
# A node that pooldeck joined gets POOLDECK_KUBELET_PATCH, which includes its reservations. An adopted node gets only
# POOLDECK_KUBELET_OVERRIDES, which is empty if there are none.
# include: rollout-lib
previous=$STATE/kept/kubelet-drop-in

# Sets drop_in and wanted.
select_drop_in() {
    drop_in=$KUBELET_CONFIG_DIR/50-pooldeck.conf wanted=$POOLDECK_KUBELET_PATCH
    [ ! -e "$drop_in" ] || return 0
    directory=$(kubelet_config_dir)
    drop_in=${directory:-$KUBELET_CONFIG_DIR}/90-pooldeck-overrides.conf wanted=${POOLDECK_KUBELET_OVERRIDES:+"# $MARK
$POOLDECK_KUBELET_OVERRIDES"}
}
current() { [ ! -e "$drop_in" ] || cat "$drop_in"; }
put() { if [ -n "$1" ]; then write_file "$drop_in" 600 "$1"; else rm -f "$drop_in"; fi; }

is_loaded() { [ "$(current)" = "$wanted" ] && [ ! -e "$previous" ]; }

check() {
    select_drop_in
    is_loaded || { unsatisfied 'the kubelet has not loaded the new configuration'; return; }
    [ -z "$(readable_kubelet_files)" ] || unsatisfied "other users can read the kubelet's files"
}

apply() {
    require_our_cluster
    restrict_kubelet_files
    select_drop_in
    ! is_loaded || return 0
    require_other_control_planes
    # This file also records the pending restart.
    [ -e "$previous" ] || write_file "$previous" 600 "$(current)"
    [ "$wanted" = "$POOLDECK_KUBELET_PATCH" ] || keep_file "$drop_in"
    enable_kubelet_config_dir
    put "$wanted"
    restart_kubelet || roll_back "$reason"
    [ -z "$wanted" ] || grep -qaF -e --config-dir "/proc/$(kubelet_pid)/cmdline" ||
        roll_back "the kubelet's unit ignores $KUBELET_FLAGS"
    await 180 local_control_plane_ready || roll_back "$reason"
    rm -f "$previous"
}

# roll_back CAUSE
roll_back() {
    put "$(cat "$previous")"
    if restart_kubelet; then
        rm -f "$previous"
    else
        set -- "$1
still unhealthy: $reason"
    fi
    fail "the kubelet failed with the new configuration; restored the previous one
$1" 'cancel the run, correct `kubelet_configuration` and repeat the command'
}
