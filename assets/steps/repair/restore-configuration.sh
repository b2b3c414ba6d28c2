# shellcheck shell=sh
# Returns the files in POOLDECK_FILES to the state in which pooldeck installed them, and loads the kernel modules and
# sysctls again. What it replaces or removes is kept in /var/lib/pooldeck/replaced/run-RUN. A later step restarts the
# services. POOLDECK_SWAP=1: also turns swap off.
# include: installed-lib
marker=restored-$POOLDECK_RUN
kept=$STATE/replaced/run-$POOLDECK_RUN

check() { has_marker "$marker" || unsatisfied 'this run has not restored the configuration'; }

apply() {
    require_our_cluster
    [ -z "${POOLDECK_FILES:-}" ] || has_installed_copies ||
        fail 'this server has no copy of its installed configuration' 'correct the files by hand'
    drifted_files | while read -r change file; do
        case " ${POOLDECK_FILES:-} " in *" $file "*) restore "$change" "$file" ;; esac
    done
    if [ -e /etc/modules-load.d/pooldeck.conf ]; then
        grep -v '^#' /etc/modules-load.d/pooldeck.conf | while read -r module; do
            error=$(modprobe "$module" 2>&1) || fail "failed to load kernel module $module
$error" 'check /etc/modprobe.d, and that the modules of the running kernel are installed'
        done
        sed -n 's/ *= *1$//p' /etc/sysctl.d/90-pooldeck.conf | tr . / | while read -r key; do
            echo 1 >"/proc/sys/$key" || fail "failed to set sysctl $key" 'check that /proc/sys is writable'
        done
    fi
    [ -z "${POOLDECK_SWAP:-}" ] || timeout 240 swapoff -a ||
        fail 'failed to disable swap' 'free memory on this server, then try again'
    clear_marker 'restored-.*'
    set_marker "$marker"
}

# restore changed|missing|added FILE
restore() {
    if [ "$1" != missing ]; then
        (umask 077 && mkdir -p "$kept${2%/*}") && cp -p "$2" "$kept$2" && sync -d "$kept$2" ||
            fail "cannot copy $2 to $kept" 'free up disk space on this server'
        say "kept a copy of $2 in $kept"
    fi
    if [ "$1" = added ]; then
        rm -f "$2"
        say "removed $2"
        return
    fi
    # The kubelet would read a second file in its manifest directory, unless the name starts with a dot.
    mkdir -p "${2%/*}" && cp -p "$INSTALLED$2" "${2%/*}/.restored" && sync -d "${2%/*}/.restored" &&
        mv -f "${2%/*}/.restored" "$2" || fail "cannot write $2" 'check disk space and that the file system is writable'
    ! has restorecon || restorecon "$2" || :
    say "restored $2"
}
