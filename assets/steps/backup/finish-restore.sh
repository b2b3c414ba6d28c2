# shellcheck shell=sh
# Removes the loaded backup. With POOLDECK_RESTORED, which is set only after the restored pool was verified, also
# removes the data that stop-control-plane.sh kept.
# include: cleanup-lib etcd-lib
old_data() {
    [ -n "${POOLDECK_RESTORED:-}" ] || return 0
    for copy in "$(etcd_data_dir)"/before-restore-*; do [ ! -e "$copy" ] || say "$copy"; done
}

check() { [ ! -e "$RESTORE" ] && [ -z "$(old_data)" ] || unsatisfied 'files of the restore remain'; }

apply() {
    old_data | while read -r copy; do rm -rf "$copy"; done
    remove_loaded_backup
}
