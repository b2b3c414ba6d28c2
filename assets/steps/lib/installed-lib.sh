# shellcheck shell=sh
# Keeps a copy of a node's configuration files as the steps left them, so that a diagnosis can show later edits and a
# repair can revert them. lib.sh calls it around each step. A file that someone else has changed is not copied again.
# Every failure only discards the copies.
INSTALLED=/var/lib/pooldeck/installed
TRACKED_PATHS='/etc/kubernetes/manifests /etc/kubernetes/kubelet.conf.d /var/lib/kubelet/config.yaml
    /var/lib/kubelet/kubeadm-flags.env /etc/default/kubelet /etc/sysconfig/kubelet
    /etc/systemd/system/kubelet.service.d /etc/containerd/config.toml /etc/systemd/system/containerd.service.d'

# tracked_files [FIND_ACTION...]: lists the tracked files that exist. The kubelet ignores names that start with a dot.
tracked_files() {
    # shellcheck disable=SC2086 # one word per path
    find $TRACKED_PATHS -type f ! -name '.*' ! -name '*.pooldeck-*' ! -name '* *' "$@" 2>/dev/null || :
}
tracked_checksums() { tracked_files -exec cksum {} +; }
# Identifies the installed kubeadm. After a manual upgrade, the copies would restore an older Kubernetes.
kubeadm_identity() { stat -Lc '%s %Y' /usr/bin/kubeadm /usr/local/bin/kubeadm 2>/dev/null || :; }
has_installed_copies() { file_equals "$INSTALLED/kubeadm" "$(kubeadm_identity)"; }

# Records the checksums before a step. A step that was killed keeps those of its first attempt.
begin_tracking() {
    checksums=$INSTALLED.before-$POOLDECK_RUN
    [ ! -e "$checksums" ] || return 0
    rm -f "$INSTALLED".before-*
    if has_installed_copies; then
        tracked_checksums >"$checksums" || rm -rf "$INSTALLED" "$checksums"
    else
        rm -rf "$INSTALLED"
        # The step that makes this server a node installs all of its files.
        has_marker kubernetes || : >"$checksums"
    fi
}
# Copies the files that the step has changed. A server that is not a node keeps no copies.
finish_tracking() {
    if ! has_marker kubernetes; then
        rm -rf "$INSTALLED" "$STATE/replaced"
    elif [ -e "$checksums" ]; then
        update_installed_copies || rm -rf "$INSTALLED"
    fi
    rm -f "$checksums"
}
update_installed_copies() (
    umask 077
    mkdir -p "$INSTALLED" || exit
    tracked_checksums | { grep -vxFf "$checksums" || :; } | while read -r _ _ file; do
        mkdir -p "$INSTALLED${file%/*}" && cp -p "$file" "$INSTALLED$file" && sync -d "$INSTALLED$file" || exit
    done || exit
    while read -r _ _ file; do [ -e "$file" ] || rm -f "$INSTALLED$file"; done <"$checksums"
    write_file "$INSTALLED/kubeadm" 600 "$(kubeadm_identity)"
)
# edit_with_copy FILE SED_SCRIPT: edits a tracked file and its copy alike, so that changes by hand still differ from the
# copy. The script must be idempotent.
edit_with_copy() {
    [ ! -e "$INSTALLED$1" ] || rewrite "$INSTALLED$1" sed "$2" "$INSTALLED$1"
    rewrite "$1" sed "$2" "$1"
    [ ! -e "${checksums:-}" ] || cksum "$1" >>"$checksums"
}

# Prints `changed|missing|added PATH` for each file that differs from its copy.
drifted_files() {
    has_installed_copies || return 0
    { tracked_files; find "$INSTALLED" -mindepth 2 -type f -printf '/%P\n'; } | sort -u | while read -r file; do
        if [ ! -e "$file" ]; then
            say "missing $file"
        elif [ ! -e "$INSTALLED$file" ]; then
            say "added $file"
        elif ! cmp -s "$INSTALLED$file" "$file"; then
            say "changed $file"
        fi
    done
}
