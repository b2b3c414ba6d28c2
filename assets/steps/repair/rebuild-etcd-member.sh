# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Replaces this server's failed etcd member with an empty one, which gets its data from the leader. The old data is kept
# in etcd's directory, under before-rebuild-RUN. POOLDECK_ETCD: the other members that must be healthy voters. The
# planner makes sure that they are a majority of the pool's control planes.
# Facts: a member cannot rejoin under its old ID without its data. A learner does not count towards quorum, and etcd
# promotes it only once it has caught up. With an empty directory and no `--initial-cluster-state=existing`, etcd starts
# a new cluster, so the manifest is changed before the data is moved.
# include: etcd-lib rollout-lib
manifest=$MANIFESTS/etcd.yaml
peer=${POOLDECK_ETCD%% *}

# Prints `voter|learner ID` for this server's member, according to the other members.
own_member() {
    members=$(etcd_members "$peer") || { say "$members"; return 1; }
    say "$members" | awk -v own="$POOLDECK_NODE_IP" '$1 == own { print $2, $3 }'
}

# A member that has recovered by itself satisfies this too, and is left alone.
check() {
    member=$(own_member) || inconclusive "$member"
    [ "$member" = "voter $(etcd_status_field member_id)" ] && etcd_healthy 127.0.0.1 ||
        unsatisfied "this server's etcd member is not a healthy voter"
}

apply() {
    require_our_cluster
    data=$(etcd_data_dir)
    copy=$data/before-rebuild-$POOLDECK_RUN
    require_healthy_peers
    if [ ! -d "$copy/member" ]; then
        grep -qx " *path: $data" "$manifest" ||
            fail "etcd's volume is not the directory $data of the host" "correct the hostPath in $manifest"
        require_space
        # Without the kubelet, nothing starts etcd between the following changes.
        trap 'systemctl start kubelet' EXIT
        systemctl stop kubelet || retry_later 'failed to stop the kubelet' 'check `systemctl status kubelet`'
        stop_containers
        join_existing_cluster
        remove_own_member
        mkdir -p "$data/member" "$copy" && mv -T "$data/member" "$copy/member" && sync -f "$copy" ||
            fail "cannot move the data to $copy" 'check the file system'
        say "the old data is in $copy"
    fi
    await 30 add_learner || retry_later "failed to add the etcd member
$reason" 'check the logs of the other etcd pods'
    systemctl start kubelet || retry_later 'failed to start the kubelet' 'check `systemctl status kubelet`'
    say 'waiting until the new member has caught up'
    await 600 promote && await 60 check || fail "the new etcd member has not caught up: $(one_line "$reason")" \
        "see \`pooldeck server show $POOLDECK_NODE\`; the other members keep their quorum"
}

require_healthy_peers() {
    members=$(etcd_members "$peer") || retry_later "cannot list the etcd members
$members"
    for address in $POOLDECK_ETCD; do
        say "$members" | grep -qF "$address voter " && await 20 etcd_healthy "$address" ||
            fail "refusing to rebuild the etcd member: etcd on $address is not a healthy voter" \
                "see \`pooldeck pool show $POOLDECK_POOL\`"
    done
}
require_space() {
    size=$(etcd_status_field dbSize "$peer")
    free=$(df -B1 --output=avail "${data%/*}" "$data" 2>/dev/null | tail -n 1)
    # etcd preallocates two log files of 64 MB.
    [ "$free" -gt $((2 * ${size:-0} + 200000000)) ] ||
        fail "$data has no room for a second copy of the database" 'free up disk space on this server'
}
# The API server goes too, because it may have cached the contents of a separate cluster.
stop_containers() {
    for name in etcd kube-apiserver; do
        for container in $(ctr -n k8s.io containers ls -q \
            "labels.\"io.kubernetes.container.name\"==$name,labels.\"io.kubernetes.pod.namespace\"==kube-system"); do
            ctr -n k8s.io tasks kill -s SIGKILL "$container" >/dev/null 2>&1 || :
        done
    done
    wait_until 30 is_stopped || retry_later 'etcd is still running' 'check `systemctl status containerd`'
}
is_stopped() { [ -z "$(etcd_process)" ]; }

# Sets the flags with which an empty member joins: every member's name and peer URL, and the cluster's state.
join_existing_cluster() {
    name=$(sed -n 's/^ *- --name=//p' "$manifest")
    list=$(etcd "$peer" /v3/cluster/member/list '{"linearizable":true}') || retry_later 'cannot list the etcd members'
    # Some builds of etcd put a space after each comma.
    others=$(say "$list" | tr '{' '\n' | sed -nE 's/.*"name":"([^"]+)", *"peerURLs":\["([^"]+)".*/\1=\2/p' |
        grep -vF "=$(peer_url)" | paste -sd , -)
    [ -n "$name" ] && [ -n "$others" ] || fail "cannot find the names of etcd's members" "check $manifest"
    sed -E "/^ *- --initial-cluster-state=/d
        s|^( *- --initial-cluster)=.*|\\1=$others,$name=$(peer_url)\\n\\1-state=existing|" \
        "$manifest" >"$MANIFESTS/.rebuilt" && grep -q -e '--initial-cluster-state=existing' "$MANIFESTS/.rebuilt" &&
        chmod 600 "$MANIFESTS/.rebuilt" && sync -d "$MANIFESTS/.rebuilt" && mv -f "$MANIFESTS/.rebuilt" "$manifest" &&
        sync -f "$manifest" || fail "cannot update $manifest" 'check that it has the flag `--initial-cluster`'
}
peer_url() { say "https://$POOLDECK_NODE_IP:2380"; }
remove_own_member() {
    await 30 is_removed || retry_later "failed to remove the etcd member
$reason" 'check the logs of the other etcd pods'
}
is_removed() {
    member=$(own_member) || { say "$member"; return 1; }
    [ -z "$member" ] || etcd "$peer" /v3/cluster/member/remove "{\"ID\":\"${member#* }\"}"
}
add_learner() {
    member=$(own_member) || { say "$member"; return 1; }
    [ -n "$member" ] || etcd "$peer" /v3/cluster/member/add "{\"peerURLs\":[\"$(peer_url)\"],\"isLearner\":true}"
}
promote() {
    member=$(own_member) || { say "$member"; return 1; }
    [ "${member% *}" = voter ] || etcd "$peer" /v3/cluster/member/promote "{\"ID\":\"${member#* }\"}"
}
