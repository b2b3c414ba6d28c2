# shellcheck shell=sh
# Streams a backup of the pool: a `SIZE SHA256` line, then SIZE bytes of tar.gz. The output is a secret. The backup is
# recorded for the probe only after the client replies `kept`.
# Large data is held in unlinked files, so no copy remains on the server however the script exits.
# Facts: kubeadm's etcd image has no shell, but its static etcdctl also runs on the host. etcdctl restores snapshots up
# to 3.5, etcdutl from 3.6. etcdctl opens FILE.part and renames it, so a symlink to a descriptor works. A snapshot ends
# with its own SHA-256.

fetch() {
    exec 3>&1 >&2 # only the archive goes to stdout
    [ "$(id -u)" = 0 ] || fail 'not root' 'set `ansible_become: true` for this server, or log in as root'
    umask 077
    mkdir -p /run/pooldeck
    work=$(mktemp -d /run/pooldeck/backup.XXXXXX) || fail "\`/run\` cannot be written" 'free space on this server'
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM PIPE
    etcd=$(etcd_process)
    [ -n "$etcd" ] || fail 'etcd is not running on this server' 'check `journalctl -u kubelet`; to restore, follow the README in an earlier backup'
    tools=/proc/$etcd/root/usr/local/bin
    require_disk_space
    folder=$work/$POOLDECK_POOL
    mkdir "$folder"
    open_unlinked 8
    made=$(date -u +%Y-%m-%dT%H:%M:%SZ)
    snapshot
    # A backup must work while the API server is down. The same configuration is in etcd.db.
    k -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}' >"$folder/kubeadm.yaml" ||
        say 'the API server is unreachable: kubeadm.yaml is empty in this backup'
    for own in pki manifests; do ln -s "/etc/kubernetes/$own" "$folder/$own"; done
    full=$(local_etcdctl 15 alarm list | grep NOSPACE) || full=
    add_restore_tool
    readme >"$folder/README"
    open_unlinked 7
    tar -C "$work" -czhf - "$POOLDECK_POOL" >&7 || fail 'failed to create the archive' 'see the tar output above'
    kept="$(stat -L -c %s "/proc/$$/fd/7") $(sha256sum <"/proc/$$/fd/7" | cut -c -64)"
    printf '%s\n' "$kept" >&3
    cat "/proc/$$/fd/7" >&3
    read -r answer && [ "$answer" = kept ] || exit 1
    require_claim
    write_file "$STATE/backed-up" 644 "$made $kept"
    # A backup does not hold the lock, so the server may have been cleaned in the meantime.
    [ ! -e "$STATE/cleaned" ] || rm -f "$STATE/backed-up"
}

# Prints the PID of the pool's etcd, found by kubelet's container labels. A process name can be forged, and root runs
# binaries from this process's file system.
etcd_process() {
    for container in $(ctr -n k8s.io containers ls -q 'labels."io.kubernetes.container.name"==etcd,labels."io.kubernetes.pod.namespace"==kube-system'); do
        ctr -n k8s.io tasks ls | awk -v own="$container" '$1 == own && $3 == "RUNNING" {print $2}'
    done | head -n 1
}

# open_unlinked DESCRIPTOR: opens a temporary file on disk and unlinks it.
open_unlinked() {
    file=$(mktemp "$STATE/backup.XXXXXX") || fail "\`$STATE\` cannot be written" 'free space on this server'
    eval "exec $1<>\"\$file\""
    rm -f "$file"
}

# Requires space for the snapshot, the archive and an equal margin, because etcd stops when its disk is full.
require_disk_space() {
    size=$(stat -c %s /var/lib/etcd/member/snap/db) free=$(df -B1 --output=avail "$STATE" | tail -n 1)
    [ "$free" -gt $((size * 3)) ] || fail "a backup needs $((size * 3 / 1000000)) MB of temporary space, but only $((free / 1000000)) MB are free" 'free space on this server'
}

# local_etcdctl TIMEOUT_SECONDS ARGS...: runs etcdctl against the local member.
local_etcdctl() {
    seconds=$1
    shift
    timeout "$seconds" "$tools/etcdctl" --endpoints=https://127.0.0.1:2379 --cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt \
        --key=/etc/kubernetes/pki/etcd/healthcheck-client.key "$@" </dev/null
}
snapshot() {
    ln -s "/proc/$$/fd/8" "$folder/etcd.db.part"
    # 15 minutes covers etcd's 8 GB maximum on a busy disk.
    local_etcdctl 900 snapshot save "$folder/etcd.db" >"$work/output" 2>&1 || fail "etcd snapshot failed: $(tail -n 1 "$work/output")" 'check its log in /var/log/pods'
    [ "$(head -c -32 "$folder/etcd.db" | sha256sum | cut -c -64)" = "$(tail -c 32 "$folder/etcd.db" | od -An -v -tx1 | tr -d ' \n')" ] ||
        fail 'snapshot checksum mismatch' 'try again; check the disk of this server'
}

# Includes the restore tool, so that a restore needs no image or network.
add_restore_tool() {
    for tool in etcdctl etcdutl; do
        ! "$tools/$tool" snapshot --help 2>/dev/null </dev/null | grep -qE '^[[:space:]]*restore[[:space:]]' || { ln -s "$tools/$tool" "$folder/$tool"; return; }
    done
    say "etcdutl is not in the image of this pool's etcd: store a matching etcdutl with the backup"
}

readme() {
    # Unlike etcdctl, this query needs no quorum. A member without a name has not started.
    members=$(etcd 127.0.0.1 /v3/cluster/member/list '{}' | tr '{' '\n' |
        sed -nE '/"isLearner": ?true/d; s/^"ID": ?"[0-9]+", ?"name": ?"([^"]+)", ?"peerURLs": ?\["([^"]+)".*/\1=\2/p' | sort)
    [ -n "$members" ] || fail 'failed to list etcd members' 'check its log in /var/log/pods' >&2
    cat <<END
# Backup of pool $POOLDECK_POOL at $made. SECRET: it grants full access to the cluster.
#
#   etcd.db        etcd snapshot, including all Secrets
#   pki/           keys and certificates from /etc/kubernetes/pki
#   manifests/     static pod manifests from /etc/kubernetes/manifests
#   kubeadm.yaml   kubeadm's ClusterConfiguration
#   $tool        restore tool from the cluster's etcd image
#
END
    if [ "$(say "$members" | wc -l)" = 1 ]; then single_member_steps; else multi_member_steps; fi
    cat <<END

# 4. On servers that joined after the backup: \`systemctl restart kubelet\`.
#    For servers that left after the backup: \`kubectl delete node NAME\`.
#    Once the cluster is healthy: rm -r /var/lib/etcd/before-* /etc/kubernetes/stopped
END
    [ -z "$full" ] || say '#    etcd was out of space: `etcdctl defrag` in its pod, then `etcdctl alarm disarm`'
}
manifest=/etc/kubernetes/manifests/etcd.yaml
# stop_text NAMES: prints commands that stop the control plane, after checking the restore tool and the member name.
stop_text() {
    cat <<END
./$tool version
grep -qsx$(for name in $1; do printf " -e ' *- --name=%s'" "$name"; done) \\
    $manifest /etc/kubernetes/stopped/etcd.yaml ||
    { echo 'STOP: this server is not an etcd member in this backup'; false; }
mkdir -p /etc/kubernetes/stopped
[ ! -e $manifest ] ||
    mv /etc/kubernetes/manifests/*.yaml /etc/kubernetes/stopped/
while grep -qsx -e etcd -e kube-apiserver /proc/[0-9]*/comm; do sleep 1; done
END
}
# restore_text NAME MEMBERS PEER
restore_text() {
    cat <<END
rm -rf /var/lib/etcd/restored
./$tool snapshot restore etcd.db --data-dir /var/lib/etcd/restored \\
    --name $1 --initial-cluster $2 \\
    --initial-advertise-peer-urls $3 \\
    --bump-revision 1000000000 --mark-compacted
[ ! -e /var/lib/etcd/member ] ||
    mv /var/lib/etcd/member "/var/lib/etcd/before-\$(date +%s)"
mv /var/lib/etcd/restored/member /var/lib/etcd/member
END
}
single_member_steps() {
    name=${members%%=*}
    cat <<END
# To restore, run the commands below as root on $name in this directory, or run
# \`sh -e README\`. Changes made after the backup are lost.
# If etcd has lost its data, do step 1 immediately: an empty etcd makes the nodes
# stop their pods. Pods keep running while the API server is stopped.

# 1. Stop etcd and the API server: kubelet stops static pods without a manifest.
$(stop_text "$name")

# 2. Restore the snapshot. The revision bump makes all watchers list again.
$(restore_text "$name" "$members" "${members#*=}")

# 3. Start them again, and wait until the API server is ready.
mv /etc/kubernetes/stopped/*.yaml /etc/kubernetes/manifests/
export KUBECONFIG=/etc/kubernetes/admin.conf
until kubectl get --raw=/readyz >/dev/null 2>&1; do sleep 1; done
kubectl get nodes
END
}
# All members restore the same snapshot with the same member list (etcd documentation, "Disaster recovery"). The new
# cluster token makes restored and unrestored members reject each other, which prevents split brain.
multi_member_steps() {
    cat <<END
# This pool has several control planes, which must be restored together:
#     $(say "$members" | sed 's/=.*//' | paste -s -d ' ')
# While etcd has quorum, a failed member does not require a restore. To restore,
# unpack this archive on every control plane. As root in this directory, finish
# each step on ALL of them before starting the next:
#
#     sh -e README stop
#     sh -e README restore
#     sh -e README start
#
# Changes made after the backup are lost. If etcd has lost its data, do step 1
# immediately: an empty etcd makes the nodes stop their pods. Pods keep running
# while the API server is stopped.
#
# Skip a control plane that is permanently lost. If a majority is lost, first remove
# them from the next line in every copy, and never start them again.

members='$(say "$members" | paste -s -d ,)'
case \${1-} in

# 1. Stop etcd and the API server: kubelet stops static pods without a manifest.
stop)
$(stop_text "$(say "$members" | sed 's/=.*//' | paste -s -d ' ')")
;;

# 2. Restore the snapshot once etcd has stopped everywhere. The revision bump
#    makes all watchers list again.
restore)
for member in \$(echo "\$members" | tr , ' '); do
    address=\${member#*//} address=\${address%:*}
    ! timeout 3 bash -c ": </dev/tcp/\$address/2379" 2>/dev/null || {
        echo "etcd still runs on \${member%%=*}: first \\\`sh -e README stop\\\` on all"
        exit 1
    }
done
manifest=/etc/kubernetes/stopped/etcd.yaml
name=\$(sed -n 's/^ *- --name=//p' \$manifest)
peer=\$(sed -n 's/^ *- --initial-advertise-peer-urls=//p' \$manifest)
$(restore_text '"$name"' "\"\$members\" \\
    --initial-cluster-token 'restored from $made'" '"$peer"')
;;

# 3. Start them again. The API server is ready once etcd has quorum.
start)
mv /etc/kubernetes/stopped/*.yaml /etc/kubernetes/manifests/
echo 'once a majority has started: kubectl --kubeconfig /etc/kubernetes/admin.conf get nodes'
;;

*)
echo 'This pool has several control planes: read README first.'
exit 1
;;
esac
END
}
