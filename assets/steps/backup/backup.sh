# shellcheck shell=sh
# Backs up etcd, the PKI and the cluster configuration as a tar.gz archive, which is a secret.
# `fetch` prints the archive's size and then the archive, for the captain to encrypt and store. It leaves no copy on
# the server, however it exits. `apply` then records POOLDECK_STORED (`TIME SIZE SHA256`) for the probe. Without that
# variable, `apply` keeps the archive on this server instead, replacing the previous one.
# Facts: kubeadm's etcd image has no shell, but its static etcdctl also runs on the host. etcdctl opens FILE.part and
# renames it, so a symlink to a descriptor works. A snapshot ends with its own SHA-256.
# include: etcd-lib
latest=$STATE/backup/latest.tar.gz

check() {
    file_equals "$STATE/backup/step" "$POOLDECK_RUN $POOLDECK_STEP" || unsatisfied 'this step has not taken its backup'
}

apply() {
    if [ -n "${POOLDECK_STORED:-}" ]; then
        write_file "$STATE/backed-up" 644 "$POOLDECK_STORED"
        # A scheduled backup does not hold the lock, so the server may have been cleaned in the meantime.
        [ ! -e "$STATE/cleaned" ] || rm -f "$STATE/backed-up"
    else
        keep_archive
    fi
    [ -n "${POOLDECK_SCHEDULED:-}" ] || write_file "$STATE/backup/step" 644 "$POOLDECK_RUN $POOLDECK_STEP"
}
keep_archive() {
    create_archive
    mkdir -p "$STATE/backup"
    cat "$archive" >"$latest.new" && sync -d "$latest.new" && gzip -t "$latest.new" && mv -f "$latest.new" "$latest" ||
        { rm -f "$latest.new"; fail "cannot write $latest" 'free space on this server'; }
    say "saved $latest ($(stat -c %s "$latest") bytes)"
}

fetch() {
    [ "$(id -u)" = 0 ] ||
        fail 'root privileges are required' 'set `ansible_become: true` for this server, or log in as root' >&2
    create_archive >&2
    stat -L -c %s "$archive" && cat "$archive"
}

# `fetch` runs without `set -e`, so each write is checked.
write_error() { fail 'cannot write the files of the backup in /run' 'free space on this server'; }
# Sets `archive` to the path of an unlinked file.
create_archive() {
    umask 077
    self=$(sh -c 'echo "$PPID"') # `apply` runs in a subshell, where $$ is the parent
    mkdir -p /run/pooldeck
    work=$(mktemp -d /run/pooldeck/backup.XXXXXX) || fail "\`/run\` cannot be written" 'free space on this server'
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM PIPE
    ! has_external_etcd || fail 'the pool uses external etcd' "back it up with etcd's own tools"
    etcd=$(etcd_process)
    [ -n "$etcd" ] || retry_later 'etcd is not running on this server' 'check `journalctl -u kubelet`'
    require_cluster_data
    require_disk_space
    folder=$work/$POOLDECK_POOL
    mkdir "$folder"
    keys_before=$(encryption_keys)
    snapshot
    add_configuration
    say "$POOLDECK_ARCHIVED_POOL" >"$folder/pool.json" || write_error
    say "$POOLDECK_AT" >"$folder/taken-at" || write_error
    (cd "$folder" && find -L . -type f -exec sha256sum {} +) >"$work/sums" && mv "$work/sums" "$folder/SHA256SUMS" ||
        fail 'failed to read the files of the backup' 'see the output above'
    # The snapshot may have Secrets that need a key which has been removed since.
    [ "$(encryption_keys)" = "$keys_before" ] || retry_later 'the encryption keys changed during the backup'
    open_unlinked 7
    archive=/proc/$self/fd/7
    tar -C "$work" --hard-dereference -czhf - "$POOLDECK_POOL" >&7 ||
        fail 'failed to create the archive' 'free space on this server'
}

encryption_keys() { sha256sum 2>/dev/null </etc/kubernetes/apiserver/encryption.yaml || :; }

# Retention would replace good backups with those of an emptied or partitioned member. An operator may still back up a
# member without quorum, which can be the only copy left.
require_cluster_data() {
    consistency=s
    [ -z "${POOLDECK_SCHEDULED:-}" ] || consistency=l
    keys=$(local_etcdctl 20 get --keys-only --consistency=$consistency /registry/configmaps/kube-system/kubeadm-config \
        2>"$work/output") ||
        retry_later "cannot read from etcd
$(tail -n 1 "$work/output")" 'check that etcd has quorum'
    [ -n "$keys" ] || fail 'etcd has no cluster data' "restore it with \`pooldeck pool restore $POOLDECK_POOL\`"
}

# open_unlinked DESCRIPTOR: opens a temporary file on disk and unlinks it.
open_unlinked() {
    file=$(mktemp "$STATE/backup.XXXXXX") || fail "\`$STATE\` cannot be written" 'free space on this server'
    eval "exec $1<>\"\$file\""
    rm -f "$file"
}

# Requires space for the snapshot, the archive and an equal margin, because etcd stops when its disk is full.
require_disk_space() {
    size=$(stat -c %s "$(etcd_data_dir)/member/snap/db") free=$(df -B1 --output=avail "$STATE" | tail -n 1)
    [ "$free" -gt $((size * 3)) ] ||
        fail "a backup needs $((size * 3 / 1000000)) MB of temporary space, but only $((free / 1000000)) MB are free" \
            'free space on this server'
}

snapshot() {
    open_unlinked 8
    ln -s "/proc/$self/fd/8" "$folder/etcd.db.part"
    # 15 minutes covers etcd's 8 GB maximum on a busy disk.
    local_etcdctl 900 snapshot save "$folder/etcd.db" >"$work/output" 2>&1 || retry_later "etcd snapshot failed
$(tail -n 1 "$work/output")" 'check its log in /var/log/pods'
    actual_hash=$(head -c -32 "$folder/etcd.db" | sha256sum | cut -c -64)
    stored_hash=$(tail -c 32 "$folder/etcd.db" | od -An -v -tx1 | tr -d ' \n')
    [ "$actual_hash" = "$stored_hash" ] || fail 'snapshot checksum mismatch' 'check the disk of this server'
}

add_configuration() {
    for own in pki manifests; do ln -s "/etc/kubernetes/$own" "$folder/$own"; done
    # A backup must work while the API server is down.
    if ! cluster_configuration >"$folder/kubeadm.yaml" ||
        ! k_local -n kube-system get configmap kubelet-config -o 'jsonpath={.data.kubelet}' \
            >"$folder/kubelet.yaml"; then
        # Another control plane can take a complete one, and retention must not replace those with this.
        [ -z "${POOLDECK_SCHEDULED:-}" ] ||
            retry_later 'cannot read from the API server' 'check kube-apiserver on this server'
        say 'the API server is unreachable: kubeadm.yaml is empty in this backup'
        : >"$folder/kubeadm.yaml"
        cat /var/lib/kubelet/config.yaml >"$folder/kubelet.yaml" || write_error
    fi
    # Files such as the EncryptionConfiguration, without which the snapshot's Secrets cannot be read.
    if ! files=$(control_plane_files); then
        [ -z "${POOLDECK_SCHEDULED:-}" ] ||
            retry_later 'cannot read a static pod manifest' 'check /etc/kubernetes/manifests on this server'
        say 'cannot read a static pod manifest: the files that its flags name may be missing from this backup'
    fi
    say "$files" | grep -v -e '^$' -e '^/etc/kubernetes/pki/' | while read -r file; do
        mkdir -p "$folder/files${file%/*}" && ln -s "$file" "$folder/files$file" || exit
    done || write_error
    manifest=/etc/kubernetes/manifests/kube-apiserver.yaml
    key=$(encryption_config "$manifest" | host_paths "$manifest") || key=
    [ -z "$(encryption_config "$manifest")" ] ||
        [ -f "$folder/files$key" ] ||
        [ -f "$folder/pki/${key#/etc/kubernetes/pki/}" ] ||
        fail "cannot back up the EncryptionConfiguration $(encryption_config "$manifest")" \
            'mount it from a hostPath volume; without it, no Secret can be restored'
}
