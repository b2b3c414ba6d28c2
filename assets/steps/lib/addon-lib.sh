# shellcheck shell=sh
# Shared by the steps that install, await and remove the add-on POOLDECK_ADDON. They run on a control plane.
# The ConfigMap kube-system/pooldeck-addon-NAME records what the add-on owns, so removing it needs no download:
#   objects    one line `API_VERSION KIND NAME [NAMESPACE]` per object, in the order of their creation
#   workloads  one line `KIND NAMESPACE/NAME` per Deployment, DaemonSet and StatefulSet
#              (read by src/external/src/k8s/addons.rs)
#   record     the pool's record of the add-on, for `pooldeck recover`
#   helm       the namespace of the Helm release, if it is one
#   installed, ready  FLEET-RUN of the last run that installed it or found it ready; run IDs restart after `recover`
# include: object-references.awk volumes-to-retain.awk
# shellcheck disable=SC2034 # the steps use it
addon_run=${POOLDECK_FLEET:-}-${POOLDECK_RUN:-}
addon_record=pooldeck-addon-${POOLDECK_ADDON:-}
addon_dir=$STATE/addons/${POOLDECK_ADDON:-}

# addon_field KEY: prints nothing if the add-on has no record.
addon_field() { k -n kube-system get configmap "$addon_record" --ignore-not-found -o "jsonpath={.data.$1}"; }
# set_addon_field KEY TEXT. Each key has its own field manager, so setting one keeps the others.
set_addon_field() {
    addon_labels="{pooldeck/addon-record: \"$POOLDECK_ADDON\"}"
    printf '%s\n' 'apiVersion: v1' 'kind: ConfigMap' \
        "metadata: {name: $addon_record, namespace: kube-system, labels: $addon_labels}" \
        'data:' "  $1: |2-" "$(say "$2" | sed 's/^/    /')" |
        k apply --server-side --force-conflicts --field-manager="pooldeck-$1" --validate=false -f - >/dev/null ||
        retry_later "failed to record the add-on $POOLDECK_ADDON" 'check the API server'
}

# Receives POOLDECK_FILE_SIZE bytes from the captain, which has verified them.
receive_addon_file() {
    umask 077
    mkdir -p "$addon_dir"
    head -c "$POOLDECK_FILE_SIZE" >"$addon_dir/upload" &&
        [ "$(sha256sum <"$addon_dir/upload" | cut -c -64)" = "$POOLDECK_FILE_SHA256" ] &&
        mv -f "$addon_dir/upload" "$addon_dir/$POOLDECK_FILE" ||
        fail "cannot write $addon_dir/$POOLDECK_FILE" 'free space on this server' >&2
}

# Sets `helm_program` to the captain's Helm, or to this server's if that one cannot run here.
find_helm() {
    [ ! -e "$addon_dir/helm" ] || chmod 700 "$addon_dir/helm"
    for helm_program in "$addon_dir/helm" helm; do
        ! "$helm_program" version >/dev/null 2>&1 </dev/null || return 0
    done
    retry_later 'Helm cannot run on this server' \
        "install helm on the control planes if the captain's copy is for another architecture"
}
# run_helm NAMESPACE ARGUMENT...
run_helm() {
    HELM_CACHE_HOME=$addon_dir HELM_CONFIG_HOME=$addon_dir HELM_DATA_HOME=$addon_dir timeout 600 \
        "$helm_program" --kubeconfig /etc/kubernetes/admin.conf --namespace "$@" </dev/null
}

# list_objects DEFAULT_NAMESPACE: prints a line of `objects` for each document on stdin.
list_objects() {
    documents=$(cat)
    say "$documents" | grep -q '^[^#]*kind' || return 0
    listed=$(say "$documents" | yaml_query '{.apiVersion} {.kind} {.metadata.name} {.metadata.namespace}{"\n"}') ||
        return
    say "$listed" | awk -v default_namespace="$1" 'NF { print $1, $2, $3, ($4 == "" ? default_namespace : $4) }'
}
only_workloads() { grep -E '^apps/v1 (Deployment|DaemonSet|StatefulSet) ' || :; }
# Deleting one of these would also delete data: volumes, or objects that the add-on did not create.
without_data_objects() {
    grep -vE '^[^ ]+ (Namespace|CustomResourceDefinition|PersistentVolume|PersistentVolumeClaim) ' || :
}
# Turns lines of `objects` into documents for `kubectl -f`, in a version that the API server has. Omits kinds that it
# lacks.
object_references() {
    # This fails if an aggregated API is down, but still lists the others.
    served=$(k api-resources --no-headers 2>/dev/null || :)
    say "$served" | grep -q ' ConfigMap$' || { say 'cannot read from the API server' >&2; return 1; }
    { say "$served" | awk '{ print "served", $(NF - 2), $NF }'; cat; } | awk "$OBJECT_REFERENCES_AWK"
}
# on_objects ARGUMENT...: runs kubectl on the lines of `objects` on stdin, if there are any.
on_objects() {
    references=$(object_references) || return
    [ -z "$references" ] || say "$references" | k "$@" -f -
}
apply_addon_objects() {
    k --request-timeout=60s apply --server-side --force-conflicts --field-manager=pooldeck -f "$1"
}
# delete_objects LINES: deletes them newest first, except those that hold data.
delete_objects() {
    deleted=$(say "$1" | without_data_objects | tac)
    retain_volumes "$deleted"
    say "$deleted" | on_objects delete --ignore-not-found --wait=false ||
        retry_later "failed to delete objects of $POOLDECK_ADDON" 'see the output above'
}
# retain_volumes LINES: keeps the volumes whose claims go away with these objects. A claim goes if it is listed, if its
# namespace is, or if it may be owned by a listed object.
retain_volumes() {
    [ -n "$1" ] || return 0
    claims_query='claim {.spec.volumeName} {.metadata.name} {.metadata.namespace} {.metadata.ownerReferences[*].name}'
    claims=$(k_rows "{.status.phase}:$claims_query" pvc -A) || retry_later 'cannot read from the API server'
    # Until a claim is bound, its volumeName can be any text.
    claims=$(say "$claims" | sed -nE '/^(Pending|Lost):/d; s/^[A-Za-z]*:(claim [a-z0-9])/\1/p')
    for volume in $({ say "$1"; say "$claims"; } | awk "$VOLUMES_TO_RETAIN_AWK"); do
        k patch pv "$volume" --type=merge -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}' >/dev/null ||
            retry_later "failed to protect the volume $volume"
        say "set the reclaim policy of the volume $volume to Retain"
    done
}
