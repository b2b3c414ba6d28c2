# shellcheck shell=sh
# Runs `kubeadm join` for a worker or an additional control plane. Undo resets a partial or complete join.
# The credentials arrive on stdin as one JSON line {token, ca, server, key, files}. They exist only in a 0600 file on
# tmpfs while kubeadm runs, never on disk, in argv or in the output.
# An etcd member is removed from the cluster before it is stopped.
# Facts: POOLDECK_KUBEADM refers to discovery.conf and the kubelet drop-in; the discovery token also serves
# the TLS bootstrap; kubelet.conf exists before a join succeeds, so the check requires kubelet's client certificate.
# POOLDECK_ETCD lists the etcd members after a control-plane join, with this server last.
# POOLDECK_REJOIN=1: the server is a member whose Node may still exist. Its installation is reset once per run, after a
# copy is made in /var/lib/pooldeck/replaced/run-RUN. Otherwise, apply never resets a node that has joined.
# include: cleanup-lib installed-lib security-lib
work=/run/pooldeck/join

needs_reset() { [ -n "${POOLDECK_REJOIN:-}" ] && ! has_marker "rejoin-$POOLDECK_RUN"; }

check() {
    ! needs_reset || { unsatisfied 'this run has not reset the server'; return; }
    [ -s /etc/kubernetes/kubelet.conf ] && [ -e /var/lib/kubelet/pki/kubelet-client-current.pem ] ||
        { unsatisfied 'not joined yet'; return; }
    uses_our_api || { unsatisfied "this server is in the cluster \`$(local_api_url)\`"; return; }
    has_marker joined || { unsatisfied 'a previous join was interrupted'; return; }
    systemctl -q is-active kubelet || unsatisfied 'kubelet is not running'
}

apply() {
    secret=$(cat)
    require_our_cluster
    ! needs_reset || discard_installation
    if finish_previous_join; then return 0; fi
    reset_partial_join
    set_marker kubernetes
    token=$(field token) ca=$(field ca) server=$(field server)
    [ -n "$token" ] && [ -n "$ca" ] ||
        fail 'internal error: the step received no bootstrap token' \
            'report this bug with the output of `pooldeck run logs`'
    api_reachable ||
        retry_later "${server#https://} is unreachable from this server" \
            'check for a firewall between this server and the control planes'
    accept_api "$server"
    document=$POOLDECK_KUBEADM
    if [ -n "${POOLDECK_ETCD:-}" ]; then
        [ -e /var/lib/etcd/member ] || set_marker etcd
        document="${document%%POOLDECK_KEY*}$(field key)${document#*POOLDECK_KEY}"
        receive_files
        # During a reconfiguration, kubeadm-config names files that the other control plane does not use yet.
        write_security_files
    fi
    write_file "$work/kubeadm.yaml" 600 "$document"
    write_file /etc/kubernetes/kubelet.conf.d/50-pooldeck.conf 600 "$POOLDECK_KUBELET_PATCH"
    write_file "$work/discovery.conf" 600 "{\"apiVersion\":\"v1\",\"kind\":\"Config\",\"current-context\":\"join\",
\"clusters\":[{\"name\":\"pool\",\"cluster\":{\"server\":\"$server\",\"certificate-authority-data\":\"$ca\"}}],
\"users\":[{\"name\":\"join\",\"user\":{\"token\":\"$token\"}}],
\"contexts\":[{\"name\":\"join\",\"context\":{\"cluster\":\"pool\",\"user\":\"join\"}}]}"
    [ -z "${POOLDECK_REJOIN:-}${was_reset:-}" ] || wait_until 120 node_is_down || :
    systemctl -q --no-reload enable kubelet # kubeadm runs daemon-reload before starting kubelet
    kubeadm_run "$work" join --config "$work/kubeadm.yaml" --ignore-preflight-errors="$(ignored_checks)" || failed=1
    rm -rf "$work"
    [ -z "${failed:-}" ] || kubeadm_failed join retry_later
    restrict_kubelet_files
    set_marker joined
}
# kubeadm refuses to take over a Node that is Ready. A bootstrap token may read Nodes for that check.
node_is_down() {
    ready=$(kubectl --kubeconfig "$work/discovery.conf" --request-timeout=5s \
        get --raw "/api/v1/nodes/$POOLDECK_SERVER" 2>/dev/null |
        yaml_query '{.status.conditions[?(@.type=="Ready")].status}' 2>/dev/null) || :
    [ "$ready" != True ]
}
# Unlike the credentials, these files are meant for the disk: the API server reads them at every start.
receive_files() {
    rm -rf "$work/files"
    mkdir -p "$work/files"
    field files | base64 -d | tar -C "$work/files" --no-same-owner -xzf - ||
        retry_later "failed to receive the files that the control plane's flags name"
    install_control_plane_files "$work/files"
}
# Fails fast on a firewall between servers, which preflight cannot see and kubeadm reports only as a timeout.
api_reachable() {
    port=${server##*:} name=${server#https://}
    for address in $(getent ahostsv4 "${name%:*}" | awk '$2 == "STREAM" {print $1}'); do
        ! timeout 3 bash -c ": </dev/tcp/$address/$port" 2>/dev/null || return 0
    done
    return 1
}
field() { printf '%s' "$secret" | sed -n "s/.*\"$1\" *: *\"\([^\"]*\)\".*/\1/p"; }

discard_installation() {
    copy=$STATE/replaced/run-$POOLDECK_RUN
    if has_marker kubernetes && [ ! -d "$copy" ]; then
        rm -rf "$copy.partial"
        # etcd has stopped already, because its member was removed.
        (
            umask 077
            # With absolute paths, `cp -a --parents` of coreutils 9.1 fails.
            mkdir -p "$copy.partial" && cd / &&
                { tracked_files; ls -d /var/lib/etcd/member /var/lib/etcd/before-rebuild-* 2>/dev/null || :; } |
                cut -c 2- | xargs -r cp -a --parents -t "$copy.partial"
        ) && sync -f "$copy.partial" && mv -T "$copy.partial" "$copy" || {
            rm -rf "$copy.partial"
            fail "cannot keep a copy of the installation in $copy" 'free up disk space on this server'
        }
        say "kept a copy of the old installation in $copy"
    fi
    reset_partial_join
    clear_marker 'rejoin-.*'
    set_marker "rejoin-$POOLDECK_RUN"
}

# Finishes an interrupted join if kubelet already has its client certificate. A reset and second join would have to wait
# until the old Node is no longer Ready.
finish_previous_join() {
    [ -s /etc/kubernetes/kubelet.conf ] &&
        [ -e /var/lib/kubelet/pki/kubelet-client-current.pem ] &&
        has_marker kubernetes ||
        return 1
    systemctl -q enable --now kubelet
    if has_marker joined; then
        say 'already joined; started kubelet'
        return 0
    fi
    # A control plane gets its kubelet certificate before it joins etcd, so the certificate is not enough.
    [ -z "${POOLDECK_ETCD:-}" ] || return 1
    wait_until 15 kubectl --kubeconfig /etc/kubernetes/kubelet.conf --request-timeout=5s \
        annotate node "$POOLDECK_SERVER" --overwrite \
        kubeadm.alpha.kubernetes.io/cri-socket=unix:///run/containerd/containerd.sock || return 1
    rm -rf /etc/kubernetes/bootstrap-kubelet.conf "$work"
    restrict_kubelet_files
    set_marker joined
    say 'finished the interrupted join'
}

reset_partial_join() {
    { has_marker etcd && [ -e /var/lib/etcd/member ]; } ||
        [ -e /etc/kubernetes/kubelet.conf ] ||
        [ -e /etc/kubernetes/bootstrap-kubelet.conf ] ||
        [ -e /etc/kubernetes/pki/ca.crt ] ||
        return 0
    has_marker kubernetes ||
        fail 'this server is a node of a cluster that pooldeck did not create' \
            'choose another server, or reset this one manually'
    say 'resetting the previous attempt'
    was_reset=yes
    leave_etcd
    reset_kubernetes
    [ ! -d /var/lib/etcd ] || ! has_marker etcd || find /var/lib/etcd/ -mindepth 1 -delete
}

# Removes this server's etcd member before it stops, to keep quorum. Without certificates it never was a member.
leave_etcd() {
    [ -n "${POOLDECK_ETCD:-}" ] && [ -e /etc/kubernetes/pki/etcd/healthcheck-client.key ] || return 0
    own=${POOLDECK_ETCD##* }
    for other in ${POOLDECK_ETCD% *}; do
        members=$(etcd_members "$other") || continue
        id=$(printf '%s\n' "$members" | awk -v own="$own" '$1 == own { print $3 }')
        [ -n "$id" ] || return 0
        etcd "$other" /v3/cluster/member/remove "{\"ID\":\"$id\"}" >/dev/null || continue
        ! etcd_members "$other" | grep -qF "$own " || continue
        say "removed etcd member $own through $other"
        return 0
    done
    keep_waiting 'etcd member removal failed on all peers' 'check etcd quorum'
}

undo() {
    has_marker kubernetes || { say 'no join to undo'; return 0; }
    leave_etcd
    reset_kubernetes
    remove_kubernetes
}
