# shellcheck shell=sh
# Receives a backup, verifies it, and starts its snapshot in a temporary etcd without a network. The pool is not
# changed.
# `fetch` reads the unencrypted archive, POOLDECK_ARCHIVE_SIZE bytes, from stdin. With POOLDECK_ETCD_MEMBERS (etcd's
# --initial-cluster), `apply` also prepares this member's data and the kubeadm configuration for
# restore-control-plane.sh.
# Facts: the tools come from the etcd image that kubeadm would run, never from the archive. `ctr run` gives a container
# its own network namespace. See "Disaster recovery" in the etcd documentation.
# include: cleanup-lib config-patch-lib
archive=$STATE/restore.tar.gz
container=pooldeck-restore

fetch() {
    umask 077
    require_free_space "$POOLDECK_ARCHIVE_SIZE" >&2
    head -c "$POOLDECK_ARCHIVE_SIZE" >"$archive" || fail "cannot write $archive" 'free space on this server' >&2
}

check() {
    [ "$(head -n 1 "$RESTORE/loaded" 2>/dev/null)" = "$POOLDECK_RUN" ] ||
        { unsatisfied 'the backup is not loaded'; return; }
    tail -n +2 "$RESTORE/loaded"
}

apply() {
    require_our_cluster
    unpack
    [ ! -e /etc/kubernetes/pki/ca.crt ] || cmp -s /etc/kubernetes/pki/ca.crt "$RESTORE/pki/ca.crt" ||
        fail 'the backup is of another cluster: its CA differs from the one on this server' \
            'choose a backup of this cluster'
    for file in ca.key sa.key front-proxy-ca.key etcd/ca.key; do
        [ -s "$RESTORE/pki/$file" ] ||
            fail "the backup has no pki/$file, so new certificates cannot be issued" \
                'restore this cluster manually; see docs/reference/recovery.md#restore-without-pooldeck'
    done
    write_configuration
    find_etcd_image
    drop_rejected_etcd_flags
    test_snapshot
    [ -z "${POOLDECK_ETCD_MEMBERS:-}" ] || restore_member
    sync -f "$RESTORE"
    write_file "$RESTORE/loaded" 600 "$POOLDECK_RUN
$result"
}

undo() { remove_loaded_backup; }

# Keeps a margin, because etcd stops when its disk is full.
require_free_space() {
    free=$(df -B1 --output=avail "$STATE" | tail -n 1) needed=$(($1 + 500000000))
    [ "$free" -gt "$needed" ] ||
        fail "$((needed / 1000000)) MB are needed in $STATE, but only $((free / 1000000)) MB are free" \
            'free space on this server'
}

unpack() {
    [ "$(sha256sum <"$archive" | cut -c -64)" = "$POOLDECK_ARCHIVE_SHA256" ] ||
        retry_later "$archive is missing or incomplete" "for a manual restore, decrypt the backup to $archive"
    remove_container
    rm -rf "$RESTORE"
    # For the snapshot, the member's data, and the copy of that in etcd's directory.
    require_free_space "$(tar -tvzf "$archive" | awk '{ sum += $3 } END { printf "%.0f", sum * 3 }')"
    mkdir -m 700 "$RESTORE"
    tar -C "$RESTORE" --strip-components=1 --no-same-owner -xzf "$archive" &&
        (cd "$RESTORE" && sha256sum --quiet -c SHA256SUMS) ||
        fail 'failed to unpack the backup' 'check the disk of this server'
    # Only this script may write the marker.
    rm -rf "$archive" "$RESTORE/loaded"
}

# The cluster's own configuration may have manual changes, such as an encryption provider. The pool's version,
# endpoint, image repository and security settings replace those of the backup.
write_configuration() {
    if [ ! -s "$RESTORE/kubeadm.yaml" ]; then
        [ -z "${POOLDECK_ADOPTED:-}" ] ||
            fail 'the backup was taken without an API server, so it has no kubeadm configuration' \
                'choose another backup'
        say "$POOLDECK_CLUSTER_FALLBACK" >"$RESTORE/kubeadm.yaml"
    fi
    [ -z "$(yaml_query '{.etcd.external}' <"$RESTORE/kubeadm.yaml")" ] ||
        fail 'the cluster uses an external etcd' 'restore it with the tools of that etcd'
    cluster=$(patch_yaml '{"etcd":{"local":{"imageRepository":null,"imageTag":null}}}' <"$RESTORE/kubeadm.yaml" |
        patch_yaml "$POOLDECK_CLUSTER_PATCH") ||
        fail "cannot read the backup's kubeadm configuration" 'choose another backup'
    keep_encryption
    [ -z "${POOLDECK_PATCH:-}" ] || cluster=$(edited "$cluster") ||
        fail "cannot apply the pool's security settings to the backup" 'choose another backup'
    save_configuration
}
save_configuration() {
    write_file "$RESTORE/cluster.yaml" 600 "$cluster"
    write_file "$RESTORE/init.yaml" 600 "$POOLDECK_INIT
---
$cluster
---
$(cat "$RESTORE/kubelet.yaml")"
}

# The Kubernetes documentation enables encryption at rest by editing the manifest, which kubeadm generates again.
keep_encryption() {
    manifest=$RESTORE/manifests/kube-apiserver.yaml
    key=$(encryption_config "$manifest")
    [ -n "$key" ] && ! say "$cluster" | grep -q 'name: encryption-provider-config$' || return 0
    host_key=$(say "$key" | host_paths "$manifest") && [ -n "$host_key" ] ||
        fail "cannot find the EncryptionConfiguration $key in the volumes of the API server" \
            'restore this cluster manually; see docs/reference/recovery.md#restore-without-pooldeck'
    arguments=$(appended extraArgs "{\"name\":\"encryption-provider-config\",\"value\":\"$key\"}")
    key_paths="\"hostPath\":\"$host_key\",\"mountPath\":\"$key\""
    key_volume="{\"name\":\"encryption-config\",$key_paths,\"readOnly\":true,\"pathType\":\"File\"}"
    volumes=$(appended extraVolumes "$key_volume")
    cluster=$(say "$cluster" | patch_yaml "{\"apiServer\":{\"extraArgs\":$arguments,\"extraVolumes\":$volumes}}") ||
        fail 'cannot add the EncryptionConfiguration to the kubeadm configuration' \
            'restore this cluster manually; see docs/reference/recovery.md#restore-without-pooldeck'
    say "added --encryption-provider-config=$key, which was only in the manifest"
}
# appended LIST JSON: prints that list of the API server's settings with one more element.
appended() {
    elements=$(say "$cluster" | yaml_query "{.apiServer.$1}") elements=${elements#[} elements=${elements%]}
    say "[${elements:+$elements,}$2]"
}

find_etcd_image() {
    images=$(kubeadm config images list --config "$RESTORE/init.yaml" 2>"$RESTORE/output") ||
        fail "$(with_cause 'kubeadm rejects the configuration' "$RESTORE/output" .)" \
            'check the version of kubeadm on this server'
    image=$(say "$images" | grep '/etcd:')
    # Images are missing if the kubelet has collected them, or an upgrade has failed.
    if say "$images" | grep -E '/(etcd|kube-(apiserver|controller-manager|scheduler)):' |
        grep -qvxF "$(ctr_list images)"; then
        run_logged 900 'pulling images' "$RESTORE/output" kubeadm config images pull --config "$RESTORE/init.yaml" ||
            retry_later "$(with_cause 'failed to pull the images' "$RESTORE/output" rror)" \
                'check that this server reaches the registry'
    fi
}

# A backup from before an upgrade can have flags that this etcd no longer has. With --version, etcd parses its flags,
# and exits with 2 if it rejects one. Only names are printed, because a value may be a secret.
drop_rejected_etcd_flags() {
    names=$(say "$cluster" | yaml_query '{.etcd.local.extraArgs[*].name}') ||
        retry_later "cannot read etcd's flags"
    index=0 accepted='' dropped=''
    for name in $names; do
        value=$(say "$cluster" | yaml_query "{.etcd.local.extraArgs[$index].value}") &&
            element=$(say "$cluster" | yaml_query "{.etcd.local.extraArgs[$index]}") ||
            retry_later "cannot read etcd's flags"
        index=$((index + 1)) etcd_status=0
        in_etcd_image --rm etcd "--$name=$value" --version >/dev/null 2>&1 || etcd_status=$?
        case $etcd_status in
            0) accepted=${accepted:+$accepted,}$element ;;
            2) dropped="$dropped --$name" ;;
            *) retry_later "cannot start etcd to check its flags" 'check `journalctl -u containerd`' ;;
        esac
    done
    [ -n "$dropped" ] || return 0

    cluster=$(say "$cluster" | patch_yaml "{\"etcd\":{\"local\":{\"extraArgs\":[$accepted]}}}") ||
        retry_later "cannot change etcd's flags"
    save_configuration
    say "removed flags that this version of etcd rejects:$dropped"
}

# in_etcd_image -d|--rm PROGRAM ARGUMENT...: $RESTORE is mounted at /restore.
in_etcd_image() {
    mode=$1 program=/usr/local/bin/$2
    shift 2
    [ "$mode" = --rm ] || mode='--null-io -d'
    # shellcheck disable=SC2086 # one or two options
    ctr -n k8s.io run $mode --mount "type=bind,src=$RESTORE,dst=/restore,options=rbind:rw" \
        "$image" "$container" "$program" "$@" </dev/null
}
remove_container() {
    ctr -n k8s.io tasks delete --force "$container" >/dev/null 2>&1 || :
    ctr -n k8s.io containers delete "$container" >/dev/null 2>&1 || :
}
# restore_snapshot DIRECTORY OPTION...: also verifies the snapshot's hash. Older images have the command only in
# etcdctl.
restore_snapshot() {
    directory=$1
    shift
    for tool in etcdutl etcdctl; do
        if in_etcd_image --rm "$tool" snapshot restore /restore/etcd.db --data-dir "/restore/$directory" "$@" \
            >"$RESTORE/$tool.log" 2>&1; then
            return 0
        fi
        remove_container
        rm -rf "${RESTORE:?}/$directory"
    done
    fail "$(with_cause 'etcd cannot restore the snapshot' "$RESTORE/etcdutl.log" '^Error|^ctr:')" \
        'choose another backup'
}
test_etcdctl() {
    timeout 60 ctr -n k8s.io tasks exec --exec-id "etcdctl-$(date +%s%N)" "$container" \
        /usr/local/bin/etcdctl "$@" </dev/null
}
# key_field PREFIX FIELD: prints Count or Revision for the keys below /registry/PREFIX.
key_field() {
    test_etcdctl get "/registry/$1" --prefix --limit=1 --keys-only -w fields | sed -n "s/^\"$2\" : //p" | grep .
}

# Sets `revision` and `result`.
test_snapshot() {
    say 'starting the snapshot in an isolated etcd'
    restore_snapshot test
    trap remove_container EXIT
    in_etcd_image -d etcd --data-dir /restore/test \
        --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
        --listen-peer-urls http://127.0.0.1:2380 --log-outputs /restore/test.log >"$RESTORE/output" 2>&1 &&
        wait_until 180 key_field '' Count ||
        fail "$(
            cat "$RESTORE/test.log" >>"$RESTORE/output" 2>&1
            with_cause 'the restored etcd did not start' "$RESTORE/output" 'fatal|panic|^ctr:'
        )" 'choose another backup'
    revision=$(key_field '' Revision) && keys=$(key_field '' Count) &&
        secrets=$(key_field secrets/ Count) && nodes=$(key_field minions/ Count) ||
        retry_later 'cannot read from the restored etcd' 'check free memory on this server'
    [ "$nodes" -gt 0 ] || fail 'the snapshot has no Nodes' 'choose another backup'
    result="verified the snapshot: revision $revision, $keys keys, $nodes Nodes, $secrets Secrets"
    remove_container
    rm -rf "$RESTORE/test"
}

# Clients cache by revision, so it must exceed any that they have seen, including those after an earlier restore. Run
# numbers only grow, and are the same on every member. Compacting makes all watchers list again. The new token makes
# restored and old members reject each other.
restore_member() {
    bump=$((POOLDECK_RUN * 10000000000 - revision))
    [ "$bump" -gt 1000000000 ] || bump=1000000000
    restore_snapshot etcd --name "$POOLDECK_SERVER" --initial-cluster "$POOLDECK_ETCD_MEMBERS" \
        --initial-advertise-peer-urls "https://$POOLDECK_NODE_IP:2380" \
        --initial-cluster-token "pooldeck-$POOLDECK_FLEET-$POOLDECK_RUN" --bump-revision "$bump" --mark-compacted
}
