# shellcheck shell=sh
# Shared by all step scripts: the entry point `main`, result records, claim and epoch checks, the host lock, atomic
# file updates and polling. Secrets never go to output, argv or disk. See docs/protocol.md.
#
# A host receives the environment, this file, the step's includes (src/planner/src/steps/include.rs), its script and
# `main VERB`, and runs them as root.
#
# Facts: flock is from util-linux. Daemons are started by systemd, so they cannot inherit the lock (descriptor 9).
# Without a flag, the Rust coreutils' sync ignores its operands and flushes every file system, so always pass -d or -f.
# These functions run in every step, so they prefer builtins. Each `$(...)` and pipe starts a process.
# include: installed-lib
# include: host-paths.awk hosts-without-block.awk
set -u
umask 022
unset KUBECONFIG
export LC_ALL=C DEBIAN_FRONTEND=noninteractive PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export STATE=/var/lib/pooldeck RESTORE=/var/lib/pooldeck/restore MARK='written by pooldeck'
export KUBECACHEDIR=/run/pooldeck/kubectl API_SESSIONS=/run/pooldeck/api-sessions

say() { printf '%s\n' "$*"; }
# report TAG TEXT: prints each line of TEXT as a record for src/model/src/script/script_output.rs.
report() { printf '%s\n' "$2" | while IFS= read -r record_line; do say "::$1:: $record_line"; done; }
# as_command WORD...: prints a command for a hint, between backticks and with each word quoted for the operator's shell.
# Use it for any value but the captain's POOLDECK_* variables. Like `shell!` in src/model/src/hint.rs.
as_command() (
    words=
    for word in "$@"; do
        case $word in
            '' | =* | *[!A-Za-z0-9_./:=,+@-]*)
                word="'$(printf %s "$word" | tr '`[:cntrl:]' '[?*]' | sed "s/'/'\\\\''/g")'"
                ;;
        esac
        words="$words $word"
    done
    printf '`%s`' "${words# }"
)
# exit_with CODE MESSAGE [HINT]
exit_with() {
    report error "$2"
    [ -z "${3:-}" ] || report hint "$3"
    exit "$1"
}
# fail MESSAGE HINT: a permanent failure.
fail() { exit_with 1 "$@"; }
# retry_later MESSAGE [HINT]: a transient failure (EX_TEMPFAIL). The step is retried with backoff, and fails when the
# first line of MESSAGE occurs for the third time. The hint is shown then too, so it must not promise a retry.
retry_later() { exit_with 75 "$@"; }
# keep_waiting MESSAGE [HINT]: an expected wait. The step is retried until its deadline.
keep_waiting() {
    [ -z "${2:-}" ] || report hint "$2"
    report progress "$1"
    exit 75
}
# unsatisfied MESSAGE: the check found that the step is not done.
unsatisfied() { say "$1"; return 1; }
# inconclusive MESSAGE: the check could not determine the state.
inconclusive() { say "$1"; exit 3; }
has() { command -v "$1" >/dev/null 2>&1; }
# is_running NAME: whether a process has this kernel name (comm, at most 15 characters).
is_running() { grep -qsx "$1" /proc/[0-9]*/comm; }

# The claim file has one `key=value` per line.
claim_value() { read_claim "$1"; [ -z "$claimed" ] || say "$claimed"; }
# read_claim KEY: sets `claimed` to the key's first value, or empties it.
read_claim() {
    claimed=
    [ -r "$STATE/claim" ] || return 0
    while IFS= read -r claim_line || [ -n "$claim_line" ]; do
        case $claim_line in "$1"=*) claimed=${claim_line#*=} && break ;; esac
    done <"$STATE/claim"
}
# Whether the pool's etcd is not pooldeck's to manage, even if it runs on this server.
has_external_etcd() { read_claim etcd; [ "$claimed" = external ]; }
# write_claim [LINES]: claims this server for the run's pool.
# shellcheck disable=SC2120 # only adopt.sh adds lines
write_claim() {
    record_epoch
    write_file "$STATE/claim" 644 "fleet=$POOLDECK_FLEET
epoch=$POOLDECK_EPOCH
store=$POOLDECK_STORE
holder=$POOLDECK_HOLDER
pool=$POOLDECK_POOL
role=$POOLDECK_ROLE
run=$POOLDECK_RUN
server=$POOLDECK_SERVER
at=$POOLDECK_AT${1:+
$1}"
    rm -f "$STATE/cleaned"
    sync -d "$STATE/claim" "$STATE/epoch"
    update_motd
}
# Removes the store backup and the manual procedure. Fleet data must not outlive the claim.
remove_state_copies() {
    rm -f "$STATE"/copy.json "$STATE"/copy.of "$STATE"/copy.new "$STATE"/manual.sh "$STATE"/manual.sh.new \
        "$STATE"/cleaned
}
# Overridden by steps that can run without a claim.
may_run_unclaimed() { false; }
require_claim() {
    if [ ! -e "$STATE/claim" ]; then
        require_current_epoch "$(recorded_epoch)"
        if may_run_unclaimed; then return 0; fi
        fail 'no fleet has claimed this server' 'the claim was released; create a new plan'
    fi
    read_claim fleet && fleet=$claimed
    read_claim epoch && epoch=$claimed
    case $fleet:$epoch in
        :* | *: | *:*[!0-9]*)
            fail "cannot parse $STATE/claim" 'inspect the file; remove it only if no fleet is using this server'
            ;;
    esac
    if [ "$fleet" != "$POOLDECK_FLEET" ]; then
        at=$(claim_value at) at=${at#*T}
        exit_with 78 "claimed by fleet $(printf %.4s "$fleet"), $(claim_value holder), $(printf %.5s "$at")" \
            'release the server from that fleet, or choose another server'
    fi
    require_current_epoch "$epoch"
}
require_current_epoch() {
    [ "${1:-0}" -le "$POOLDECK_EPOCH" ] && return 0
    exit_with 79 "a newer captain (epoch $1) has taken over; this one has epoch $POOLDECK_EPOCH" \
        'no action needed: the newer captain continues the run'
}
# The highest epoch seen from this fleet. It outlives the claim, so a stale captain cannot claim a released server.
recorded_epoch() { sed -n "s/^$POOLDECK_FLEET \([0-9]*\)$/\1/p" "$STATE/epoch" 2>/dev/null; }
record_epoch() { write_file "$STATE/epoch" 644 "$POOLDECK_FLEET $POOLDECK_EPOCH"; }

# Overridden by steps that download packages or images. All others run without proxy variables, which would break
# access to the pool's API and which kubeadm would copy into the control-plane manifests.
needs_proxy() { false; }

# Exits 77 if the address now leads to a different machine.
require_machine_id() {
    machine=
    [ ! -r /etc/machine-id ] || read -r machine </etc/machine-id || :
    [ "${POOLDECK_HOST_MACHINE:-$machine}" = "$machine" ] && return 0
    exit_with 77 "machine ID mismatch: expected $POOLDECK_HOST_MACHINE, found $machine" \
        'check the address in the inventory and the network cabling'
}

# Hooks for fence.sh.
before_lock() { :; }
tracks_files() { [ "$POOLDECK_ON" = target ]; }
take_lock() {
    exec 9>>"$STATE/lock" || fail "cannot write $STATE/lock" 'free up disk space on this server'
    flock -n 9 && return 0
    say 'waiting for another step on this server'
    flock -w 20 9 || keep_waiting 'another step holds the lock on this server'
}
# Shows the owning pool and the last run at login.
update_motd() {
    [ -e "$STATE/claim" ] || return 0
    read_claim pool
    motd="pooldeck: this server belongs to pool $claimed; last changed by run $POOLDECK_RUN ($POOLDECK_HOLDER)"
    ! file_equals /etc/motd.d/pooldeck "$motd" || return 0
    # Best effort: on a full disk, this step may be the cleanup that frees space.
    (write_file /etc/motd.d/pooldeck 644 "$motd") || rm -f /etc/motd.d/pooldeck.pooldeck-new
}

main() {
    verb=${1:-}
    if needs_proxy; then load_sources; else unset http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY; fi
    case $verb in
        check) require_machine_id; check; exit ;;
        fetch) { require_machine_id; require_claim; } >&2; fetch; exit ;;
        apply | undo) ;;
        *) fail "unknown verb \`$verb\`" 'use check, apply, undo or fetch' ;;
    esac
    require_machine_id
    [ "$(id -u)" = 0 ] ||
        fail 'root privileges are required' 'set `ansible_become: true` for this server, or log in as root'
    mkdir -p "$STATE" /run/pooldeck && chmod 755 "$STATE" && chmod 700 /run/pooldeck ||
        fail "cannot write $STATE" 'free up disk space on this server'
    if [ "$POOLDECK_ON" = target ]; then
        before_lock
        take_lock
    fi
    require_claim
    printf '%s %s %s %s\n' "$POOLDECK_RUN" "${POOLDECK_STEP:--}" "$verb" "$POOLDECK_FLEET" >>"$STATE/applied" ||
        fail "cannot write $STATE/applied" 'free up disk space on this server'
    [ "$POOLDECK_ON" = control-plane ] || update_motd
    [ "$verb" != apply ] || [ -z "${POOLDECK_QUORUM_PEERS:-}" ] || require_quorum_without_self 9>&-
    ! tracks_files || begin_tracking 2>/dev/null
    # Close descriptor 9 so that child processes cannot keep the lock.
    case $verb in
        apply) (set -e; apply) 9>&- ;;
        undo) (set -e; undo) 9>&- ;;
    esac
    step_status=$?
    ! tracks_files || finish_tracking >/dev/null 2>&1
    exit "$step_status"
}

# write_file FILE MODE TEXT: replaces the file atomically if its content differs, and then sets changed=yes. Syncing
# before the rename prevents an empty file after a power failure.
write_file() {
    if file_equals "$1" "$3"; then return 0; fi
    { [ -d "${1%/*}/" ] || mkdir -p "${1%/*}"; } &&
        (umask 077; printf '%s\n' "$3" >"$1.pooldeck-new") &&
        chmod "$2" "$1.pooldeck-new" &&
        sync -d "$1.pooldeck-new" &&
        mv -f "$1.pooldeck-new" "$1" ||
        fail "cannot write $1" 'check disk space and that the file system is writable'
    # The new file inherited the SELinux label of its directory.
    ! has restorecon || restorecon "$1" || :
    export changed=yes
}
# rewrite FILE COMMAND...: replaces the file with the command's output, keeping its mode. If the command fails, the
# file is unchanged.
rewrite() {
    rewritten=$1
    shift
    new_text=$("$@") || fail "cannot update $rewritten: $1 failed" 'check free memory and the file system'
    write_file "$rewritten" "$(stat -L -c %a "$rewritten" 2>/dev/null || echo 644)" "$new_text"
}
# file_equals FILE TEXT: whether the file has exactly this content.
file_equals() { [ -f "$1" ] && [ "$(cat "$1")" = "$2" ]; }
# save_original FILE: saves a file that pooldeck did not write, for restore_original.
save_original() {
    if [ ! -f "$1" ] || [ -e "$1.pooldeck-kept" ] || grep -q "$MARK" "$1"; then return 0; fi
    cp -a "$1" "$1.pooldeck-new" && sync -d "$1.pooldeck-new" && mv -f "$1.pooldeck-new" "$1.pooldeck-kept"
}
# restore_original FILE: restores the saved original, or removes our file if there was none. Files without $MARK are
# left alone.
restore_original() {
    if [ -f "$1" ] && ! grep -q "$MARK" "$1"; then rm -f "$1.pooldeck-kept"; return 0; fi
    if [ -e "$1.pooldeck-kept" ]; then mv -f "$1.pooldeck-kept" "$1"; export changed=yes; return 0; fi
    [ ! -e "$1" ] || { rm -f "$1"; export changed=yes; }
}
# remember LIST LINE: durably records a change for undo. Call it before making the change.
remember() { grep -qsxF -- "$2" "$STATE/kept/$1" || { say "$2" >>"$STATE/kept/$1" && sync -d "$STATE/kept/$1"; }; }
remembered() { [ ! -e "$STATE/kept/$1" ] || cat "$STATE/kept/$1"; }
# keep_file FILE: makes restore_files return the file and its directories to their current state.
keep_file() {
    remember files "$1"
    parent=${1%/*}
    while [ ! -d "$parent/" ]; do remember directories "$parent"; parent=${parent%/*}; done
    save_original "$1"
}
# replace_file FILE MODE TEXT: a write_file that restore_files reverts. TEXT must contain $MARK.
replace_file() { keep_file "$1"; write_file "$@"; }
restore_files() {
    remembered files | while read -r file; do restore_original "$file"; rm -f "$file.pooldeck-new"; done
    remembered directories | sort -r | while read -r directory; do rmdir "$directory" 2>/dev/null || :; done
}
# Markers record what pooldeck created on this host, one word per line, so that cleanup removes nothing else.
has_marker() { [ -e "$STATE/made" ] && grep -qsx "$1" "$STATE/made"; }
set_marker() { has_marker "$1" || printf '%s\n' "$1" >>"$STATE/made"; }
clear_marker() { ! has_marker "$1" || { sed -i "/^$1\$/d" "$STATE/made"; }; }

# hosts_without BLOCK prints /etc/hosts without that managed block; hosts_text BLOCK TEXT appends a new one.
hosts_without() {
    [ ! -e /etc/hosts ] ||
        awk -v from="# pooldeck-begin $1" -v to="# pooldeck-end $1" "$HOSTS_WITHOUT_BLOCK_AWK" /etc/hosts
}
hosts_text() { hosts_without "$1" && printf '# pooldeck-begin %s\n%s\n# pooldeck-end %s' "$1" "$2" "$1"; }
hosts_put() { rewrite /etc/hosts hosts_text "$1" "$2"; }
# hosts_has BLOCK TEXT [FILE]
hosts_has() {
    hosts_block="/^# pooldeck-begin $1\$/,/^# pooldeck-end $1\$/"
    [ "$(sed -n "$hosts_block{/^# pooldeck-/!p}" "${3:-/etc/hosts}" 2>/dev/null)" = "$2" ]
}
hosts_drop() { ! grep -qs "^# pooldeck-begin $1\$" /etc/hosts || rewrite /etc/hosts hosts_without "$1"; }
# Prints one /etc/hosts line per control plane, which clients try in order. Other endpoints need none.
endpoint_hosts() {
    case ${POOLDECK_ENDPOINT:-} in
        *.pooldeck.internal) for address in $POOLDECK_ENDPOINT_IP; do say "$address $POOLDECK_ENDPOINT"; done ;;
    esac
}
# Saves the managed blocks, which the kubelet's unit puts back if they are missing at boot.
save_hosts() {
    write_file "$STATE/kept/hosts" 644 "$(sed -n '/^# pooldeck-begin /,/^# pooldeck-end /p' /etc/hosts)"
}

# Prints the UDP port of Flannel's VXLAN traffic.
flannel_port() { say "${POOLDECK_FLANNEL_PORT:-8472}"; }

# Monotonic time in seconds since boot.
uptime_seconds() { read -r up _ </proc/uptime && printf '%s' "${up%.*}"; }
# wait_until SECONDS COMMAND...: polls until the command succeeds; returns 1 on timeout. It polls every 200 ms for two
# seconds and then every second, because a command such as kubectl would otherwise keep a core busy.
wait_until() {
    until_second=$(($(uptime_seconds) + $1)) quick_polls=10
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$(uptime_seconds)" -lt "$until_second" ] || return 1
        if [ $((quick_polls -= 1)) -ge 0 ]; then sleep 0.2; else sleep 1; fi
    done
}
# run_logged SECONDS DESCRIPTION LOG PROGRAM...: runs a program with a timeout and its output in LOG. Prints the
# description at the start and every 20 seconds.
run_logged() (
    limit=$1 description=$2 log=$3
    shift 3
    say "$description"

    # Nothing is written to the pipe: it only closes when the program ends. Descriptor 3 is this function's stdout, and
    # 4 carries the exit code out of the pipeline.
    exec 3>&1
    code=$({
        { timeout -k 10 "$limit" "$@" >"$log" 2>&1 </dev/null 3>&- 4>&- && say 0 >&4 || say $? >&4; } |
            report_elapsed "$description" >&3
    } 4>&1) || :
    [ "$code" != 124 ] || say "error: timed out after ${limit}s" >>"$log"
    exit "${code:-1}"
)
# report_elapsed DESCRIPTION: prints a line every 20 seconds until stdin closes or the script ends. Unlike a background
# loop with `sleep`, it needs no signal to stop, and so leaves no process behind.
report_elapsed() {
    elapsed=0
    until timeout 20 cat || [ $? != 124 ] || ! kill -0 $$ 2>/dev/null; do say "$1 ($((elapsed += 20))s)"; done
}
# with_cause MESSAGE LOG PATTERN: prints the message and the log's matching lines, or else its last ones.
with_cause() {
    say "$1"
    { grep -aE "$3" "$2" || tail -n 3 "$2"; } | redact_urls | awk 'NF && !seen[$0]++' | tail -n 6 | cut -c -600
}
redact_urls() { sed 's|://[^/ ]*@|://|g'; }

# kubectl as cluster admin, on a control plane.
k() { kubectl --kubeconfig /etc/kubernetes/admin.conf --request-timeout=15s "$@"; }
# k_rows COLUMNS ARGUMENT...: prints one line for each object of `kubectl get ARGUMENT...`. COLUMNS is a JSONPath
# template. Use it for annotations, owners and any status that a kubelet writes: Kubernetes does not validate them, so a
# line break could add a row for another object. They can also contain a separator, so they go after the names.
k_rows() {
    k_columns=$1
    shift
    # The byte 0xFF is not valid in UTF-8, so no value contains it.
    k_lines=$(k get "$@" -o "jsonpath={range .items[*]}$k_columns{\"\\xff\"}{end}") || return
    printf %s "$k_lines" | tr '\n\377' '?\n'
}
# Prints the names of the Ready nodes on one line.
ready_node_names() {
    node_rows=$(k_rows '{.metadata.name} {.status.conditions[?(@.type=="Ready")].status}' nodes) || return
    say "$node_rows" | awk 'NF == 2 && $2 == "True" { print $1 }' | xargs
}
# k_write ACTION ARGUMENT...: like k without output, but ends the step with the API server's error if the request fails.
k_write() {
    k_action=$1
    shift
    k_response=$(k "$@" 2>&1) || write_failed "$k_action" "$k_response"
}
# write_failed ACTION RESPONSE
write_failed() { retry_later "failed to $1${2:+
$(one_line "$2")}" "$(api_hint "$2")"; }
# Policy engines reject a request with many lines of text.
one_line() { printf %s "$1" | tr -s '[:space:]' ' ' | cut -c -800; }
# api_hint RESPONSE: prints the next action after a failed request. Only the API server's message identifies the cause.
api_hint() {
    case $1 in
        *'failed calling webhook'*) say 'repair or remove that admission webhook, or exempt these objects from it' ;;
        *'admission webhook'* | *ValidatingAdmissionPolicy*) say 'exempt these objects from that admission policy' ;;
        *'violates PodSecurity'*) say "relax the namespace's \`pod-security.kubernetes.io/enforce\` label" ;;
        *' quota'*) say 'raise or remove that ResourceQuota' ;;
        *etcdserver:*) say "check etcd with \`pooldeck pool show $POOLDECK_POOL\`" ;;
        '' | *'Unable to connect'* | *'was refused'* | *'connection refused'*)
            say 'check kube-apiserver on the control planes'
            ;;
        *) say 'fix the error that the API server reports' ;;
    esac
}
# Like k, but against this host's API server, whatever the state of the endpoint.
k_local() { k --server=https://127.0.0.1:6443 --tls-server-name=kubernetes "$@"; }
# Prints kubeadm's ClusterConfiguration as YAML. store_cluster_configuration replaces it with the text on stdin.
cluster_configuration() {
    k_local -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}'
}
store_cluster_configuration() {
    stored_yaml=$(cat) && [ -n "$stored_yaml" ] &&
        printf 'data:\n  ClusterConfiguration: |\n%s\n' "$(say "$stored_yaml" | sed 's/^/    /')" |
        k_local -n kube-system patch configmap kubeadm-config --type=merge --patch-file=/dev/stdin
}
# patch_yaml JSON: applies a merge patch (RFC 7386) to the Kubernetes-style document on stdin, without an API server.
patch_yaml() { kubectl --kubeconfig=/dev/null patch --local -f - --type=merge -p "$1" -o yaml; }
# yaml_query JSONPATH: prints values of the document on stdin.
yaml_query() { kubectl --kubeconfig=/dev/null patch --local -f - --type=merge -p '{}' -o "jsonpath=$1"; }
# encryption_config MANIFEST: prints the path, in its container, of the API server's EncryptionConfiguration, if any.
encryption_config() { [ ! -e "$1" ] || sed -n 's/^ *- "\{0,1\}--encryption-provider-config=\([^"]*\).*/\1/p' "$1"; }
# host_paths MANIFEST: translates the paths on stdin through the static pod's hostPath volumes. Omits those that have
# none. Fails if the manifest cannot be read.
host_paths() {
    volumes_query='{range .spec.volumes[*]}volume {.name} {.hostPath.path}{"\n"}{end}'
    mounts_query='{range .spec.containers[*].volumeMounts[*]}mount {.name} {.mountPath}{"\n"}{end}'
    pod_volumes=$(yaml_query "$volumes_query$mounts_query" <"$1") || return
    {
        say "$pod_volumes"
        sed 's/^/path /'
    } | awk "$HOST_PATHS_AWK"
}
# Prints the existing files that the control plane's flags name, and kubeadm's patches. Omits logs and the certificates
# and kubeconfigs that kubeadm manages. If a manifest cannot be read, prints the other files and fails.
control_plane_files() {
    managed_kubeconfigs='(controller-manager|scheduler)\.conf'
    managed_pki='pki/(etcd/.*|(ca|sa|front-proxy-(ca|client)|apiserver(-(kubelet|etcd)-client)?)\.(crt|key|pub))'
    flag_files='' unreadable_manifest=''
    for manifest in /etc/kubernetes/manifests/kube-*.yaml; do
        [ -e "$manifest" ] || continue
        flag_files="$flag_files
$(sed -nE '/--(audit-log-path|log-file)=/d; s|^ *- --[a-z0-9-]*=(/[A-Za-z0-9_./-]*)$|\1|p' "$manifest" |
            host_paths "$manifest")" || unreadable_manifest=yes
    done
    { say "$flag_files"; find /etc/kubernetes/patches -type f 2>/dev/null || :; } | sort -u |
        grep -vE "^/etc/kubernetes/($managed_kubeconfigs|$managed_pki)\$|\\.log\$|^/var/log/" |
        while read -r file; do [ ! -f "$file" ] || say "$file"; done
    [ -z "$unreadable_manifest" ]
}
# install_control_plane_files DIRECTORY: copies the files below it to /. Outside /etc/kubernetes, an existing file
# belongs to the site.
install_control_plane_files() {
    [ -d "$1" ] || return 0
    mkdir -p "$STATE/kept"
    find "$1" -type f -printf '/%P\n' | while read -r file; do
        case $file in
            /etc/kubernetes/*) ;;
            *)
                [ ! -e "$file" ] || { say "kept the existing $file"; continue; }
                remember restored-files "$file"
                ;;
        esac
        install -D -m 600 "$1$file" "$file.pooldeck-new"
        sync -d "$file.pooldeck-new"
        mv -f "$file.pooldeck-new" "$file"
    done
}
# readable_kubelet_files [FIND_ACTION...]: lists the kubelet's unit and configuration if others can read them, which
# checks 4.1.1 and 4.1.9 of the CIS Kubernetes Benchmark forbid. An adopted node keeps its modes.
readable_kubelet_files() {
    [ "${POOLDECK_ADOPTED:-0}" = 1 ] || find /var/lib/kubelet/config.yaml /usr/lib/systemd/system/kubelet.service \
        /usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf -type f -perm /177 "$@" 2>/dev/null || :
}
restrict_kubelet_files() { readable_kubelet_files -exec chmod 600 {} +; }
is_own_address() { [ -n "$(ip -o addr show to "$1")" ]; }
without_proxy() { env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY "$@"; }
# Whether this server's Node is Ready in the current boot.
local_node_ready() {
    node=$(kubectl --kubeconfig /etc/kubernetes/kubelet.conf --request-timeout=5s get node "$POOLDECK_NODE" \
        -o 'jsonpath={.status.nodeInfo.bootID} {.status.conditions[?(@.type=="Ready")].status}' 2>/dev/null) ||
        { unsatisfied 'cannot read the Node from the API server'; return; }
    read -r boot_id </proc/sys/kernel/random/boot_id
    case $node in
        "$boot_id True") ;;
        "$boot_id "*) unsatisfied 'the node is NotReady' ;;
        *) unsatisfied 'kubelet has not reported its status since the reboot' ;;
    esac
}
# pod_warnings SELECTOR...: prints the last crash message and Warning events of up to three matching pods that are not
# Ready.
pod_warnings() {
    readiness_query='{.metadata.namespace} {.metadata.name} {.metadata.uid} node={.spec.nodeName}'
    readiness_query=$readiness_query' {.status.conditions[?(@.type=="Ready")].status}'
    crash_query='{.status.initContainerStatuses[*].lastState.terminated.message}'
    crash_query=$crash_query'{.status.containerStatuses[*].lastState.terminated.message}'
    k_rows "$readiness_query" pods -A "$@" | grep -v ' True$' | head -n 3 |
        while read -r pod_namespace pod_name pod_uid pod_node _; do
            event_selector=type=Warning,involvedObject.uid=$pod_uid
            # Scheduling failures are obsolete once the pod has a node. CoreDNS has them in every new cluster.
            [ "$pod_node" = node= ] || event_selector=$event_selector,reason!=FailedScheduling
            {
                k -n "$pod_namespace" get pod "$pod_name" -o "jsonpath=$crash_query" | grep . | tail -n 1
                k -n "$pod_namespace" get events --field-selector "$event_selector" \
                    -o 'jsonpath={range .items[*]}{.reason}: {.message}{"\n"}{end}' |
                    awk 'NF && !seen[$1]++' | tail -n 2
            } | sed -E 's/ "[0-9a-f]{64}"//' | awk -v pod="$pod_name" '{ print "pod " pod ": " $0 }'
        done
}
# Whether a pool being destroyed or rolled back was already removed manually, leaving nothing to drain or delete: this
# control plane is wiped, and none of those in POOLDECK_ENDS has an API server listening.
pool_is_destroyed() {
    [ -n "${POOLDECK_ENDS:-}" ] || return 1
    for file in /etc/kubernetes/admin.conf /etc/kubernetes/manifests/etcd.yaml /var/lib/etcd/member; do
        [ ! -e "$file" ] || return 1
    done
    for address in $POOLDECK_ENDS; do
        ! timeout 3 bash -c ": </dev/tcp/$address/6443" 2>/dev/null || return 1
    done
}
# etcd ADDRESS PATH JSON: calls a member's JSON gateway. kubectl serves as the HTTPS client, so neither etcdctl nor a
# working API server is needed. --kubeconfig=/dev/null keeps root's ~/.kube/config from being merged in.
etcd() { printf '%s' "$3" | etcd_kubectl "$1" create --raw "$2" -f -; }
# etcd_kubectl ADDRESS ARGUMENT...
etcd_kubectl() {
    etcd_server=https://$1:2379
    shift
    kubectl --kubeconfig=/dev/null --server="$etcd_server" \
        --certificate-authority=/etc/kubernetes/pki/etcd/ca.crt --request-timeout=5s \
        --client-certificate=/etc/kubernetes/pki/etcd/healthcheck-client.crt \
        --client-key=/etc/kubernetes/pki/etcd/healthcheck-client.key \
        "$@"
}
# etcd_members ADDRESS prints `ADDRESS voter|learner ID` for each member. The read is linearizable, so it needs
# quorum.
etcd_members() {
    response=$(etcd "$1" /v3/cluster/member/list '{"linearizable":true}' 2>&1) || { say "$response"; return 1; }
    printf '%s' "$response" | tr '{' '\n' | sed -nE \
        -e 's/^"ID":"([0-9]+)".*"peerURLs":\["https:\/\/([^"]*):2380".*"isLearner":true.*/\2 learner \1/p; t' \
        -e 's/^"ID":"([0-9]+)".*"peerURLs":\["https:\/\/([^"]*):2380".*/\2 voter \1/p'
}
# Ends a step that stops this server's etcd member, unless the other control planes in POOLDECK_QUORUM_PEERS have
# quorum without it. etcd may have voters that are not control planes, so they are counted from its own list.
require_quorum_without_self() {
    wait_until 10 peers_have_quorum || quorum_reason=$(peers_have_quorum) ||
        fail "etcd would lose quorum without this server: $quorum_reason" \
            'repair the other control planes, and remove stale members with `pooldeck pool repair`'
}
peers_have_quorum() {
    quorum_voters=0 quorum_healthy=0
    for quorum_peer in $POOLDECK_QUORUM_PEERS; do
        quorum_list=$(etcd_members "$quorum_peer") || continue
        quorum_voters=$(say "$quorum_list" | grep -c ' voter ') quorum_healthy=$((quorum_healthy + 1))
    done
    [ "$quorum_voters" -gt 0 ] || { say 'no other member has quorum'; return 1; }
    say "$quorum_healthy of $quorum_voters voters would be healthy"
    [ $((quorum_healthy * 2)) -gt "$quorum_voters" ]
}
# Prints the API URL in this host's kubeconfigs, if any. admin.conf takes precedence because since Kubernetes 1.33 a
# control plane's kubelet.conf points to its own address.
local_api_url() {
    sed -n 's/^ *server: *//p' /etc/kubernetes/admin.conf /etc/kubernetes/kubelet.conf 2>/dev/null | head -n 1
}
# accept_api HOST:PORT: records that kubeconfigs with this server belong to the pool. Call it before writing one.
accept_api() { set_marker "api-${1#https://}" && sync -d "$STATE/made"; }
uses_our_api() {
    case $(local_api_url) in
        "https://$POOLDECK_POOL.pooldeck.internal:"*) ;;
        *) has_marker "api-$(local_api_url | sed 's|^https://||')" ;;
    esac
}
# Fails if this host belongs to another cluster, regardless of the claim. Call it before stopping or removing
# anything.
require_our_cluster() {
    [ "$(claim_value pool)" = "$POOLDECK_POOL" ] || [ ! -e "$STATE/claim" ] ||
        fail "this server is claimed for pool \`$(claim_value pool)\`, not \`$POOLDECK_POOL\`" 'create a new plan'
    if [ -z "$(local_api_url)" ] || uses_our_api; then return 0; fi
    # An interrupted reset of our control plane leaves no admin.conf and a kubelet.conf that points to this host. Any
    # other address means that the host was joined to a different cluster.
    own=$(local_api_url) own=${own#https://}
    if has_marker etcd && [ ! -e /etc/kubernetes/admin.conf ] &&
        ip -o addr show | grep -qF -e " ${own%:*}/" -e " ${own%:*} peer "; then
        return 0
    fi
    fail "the cluster on this server is \`$(local_api_url)\`, not pool \`$POOLDECK_POOL\`" \
        'pooldeck does not modify other clusters; contact the owner of that cluster'
}
# Redacts bootstrap tokens and certificate keys.
redact() { sed -uE 's/\b[a-z0-9]{6}\.[a-z0-9]{16}\b/(token)/g; s/\b[a-f0-9]{64}\b/(key)/g'; }
# kubeadm_run WORKDIR ARGUMENT...: prints kubeadm's phase lines. On failure, prints and sets `kubeadm_errors`.
kubeadm_run() {
    # The markers must survive a power failure, or cleanup would miss what kubeadm creates.
    [ ! -e "$STATE/made" ] || sync -d "$STATE/made"
    kubeadm_dir=$1
    shift
    kubeadm_started=$(date +%s) kubelet_crashed=
    rm -f "$kubeadm_dir/output" "$kubeadm_dir/crashed"
    {
        kubeadm "$@" 2>&1 &
        kubeadm_pid=$!
        stop_on_kubelet_crash "$kubeadm_pid" >/dev/null 2>&1 &
        wait "$kubeadm_pid" 2>/dev/null
        echo $? >"$kubeadm_dir/status"
        kill $! 2>/dev/null
    } </dev/null |
        redact | tee "$kubeadm_dir/output" | grep --line-buffered '^\[' || :
    [ "$(cat "$kubeadm_dir/status")" = 0 ] && return 0
    [ ! -e "$kubeadm_dir/crashed" ] || kubelet_crashed=yes
    kubeadm_errors=$(
        { grep -E '\[ERROR |^error' "$kubeadm_dir/output" || grep . "$kubeadm_dir/output"; } | tail -n 6 | cut -c 1-500
    )
    say "$kubeadm_errors"
    return 1
}
# stop_on_kubelet_crash PID: ends kubeadm once the kubelet has exited twice. kubeadm itself would wait four minutes.
stop_on_kubelet_crash() {
    while sleep 1; do
        grep -q '^\[kubelet-start\]' "$kubeadm_dir/output" || continue
        kubelet_state=$(systemctl show kubelet -p SubState -p NRestarts) || continue
        case $kubelet_state in *SubState=auto-restart*) ;; *) continue ;; esac
        case $kubelet_state in *NRestarts=[1-9]*) ;; *) continue ;; esac
        : >"$kubeadm_dir/crashed"
        kill "$1"
        return
    done
}
# kubelet_errors SINCE: prints the kubelet's latest distinct errors without their klog headers, newest first.
kubelet_errors() {
    timeout 10 journalctl -qru kubelet --since "@$1" -o cat 2>/dev/null |
        sed -nE 's/^[EF][0-9]{4} [^]]*\] //p; t; /^(Error|panic):|Failed at step/p' |
        awk '!seen[$0]++ && count++ < 3' | redact | cut -c 1-500
}
# kubeadm_failed COMMAND fail|retry_later: ends the step after kubeadm_run. The second argument applies unless the
# cause is known to be permanent.
kubeadm_failed() {
    [ -z "$kubelet_crashed" ] || fail "kubeadm $1 failed: the kubelet keeps exiting
$(kubelet_errors "$kubeadm_started")" \
        'check /etc/default/kubelet or /etc/sysconfig/kubelet, `systemctl cat kubelet` and `kubelet_configuration`'
    ! say "$kubeadm_errors" | grep -F '[ERROR ' | grep -qvE 'ERROR (CRI|ImagePull|Port-)' || set -- "$1" fail
    "$2" "kubeadm $1 failed
$(say "$kubeadm_errors"; kubelet_errors "$kubeadm_started" | sed 's/^/kubelet: /')" \
        'see `pooldeck run logs`, and `journalctl -u kubelet` on the server'
}
# Prints the value for kubeadm's --ignore-preflight-errors. Never `all`.
ignored_checks() {
    # SystemVerification rejects cgroup v1 since Kubernetes 1.35.
    if [ "${POOLDECK_ALLOW_CGROUP_V1:-0}" != 0 ] && [ ! -e /sys/fs/cgroup/cgroup.controllers ]; then
        printf SystemVerification
        return 0
    fi
    # SystemVerification always fails without a readable kernel config (some containers and custom kernels).
    for config in /proc/config.gz "/boot/config-$(uname -r)" "/lib/modules/$(uname -r)/config" \
        "/lib/modules/$(uname -r)/build/.config"; do
        [ ! -e "$config" ] || { printf none; return 0; }
    done
    printf SystemVerification
}
