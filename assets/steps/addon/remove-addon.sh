# shellcheck shell=sh disable=SC2154 # addon-lib.sh sets addon_dir and addon_record
# Deletes what an add-on's record lists, except namespaces, CRDs, bound claims and volumes. Helm deletes a chart's
# claims too, so their volumes are first set to Retain. The record goes last.
# include: addon-lib rollout-lib

fetch() { receive_addon_file; }

check() {
    found=$(k -n kube-system get configmap "$addon_record" --ignore-not-found -o name 2>&1) || inconclusive "$found"
    [ -z "$found" ] || unsatisfied "$POOLDECK_ADDON is still installed"
}

apply() {
    require_our_cluster
    objects=$(addon_field objects) && namespace=$(addon_field helm) || retry_later 'cannot read from the API server'
    if [ -n "$namespace" ]; then uninstall_chart; else delete_objects "$objects"; fi
    await 30 all_gone || keep_waiting "$(say "$reason" | tail -n 1)" 'check the finalizers of that object'
    delete_unbound_claims
    k_write "delete the add-on's record" -n kube-system delete configmap "$addon_record" --ignore-not-found \
        --timeout=20s
    rm -rf "$addon_dir"
    say "removed $POOLDECK_ADDON"
}

uninstall_chart() {
    find_helm
    release=$(k -n "$namespace" get secrets -l "owner=helm,name=$POOLDECK_ADDON" -o name) ||
        retry_later 'cannot read from the API server'
    own=
    if [ -n "$release" ]; then
        # The record lacks the objects of an installation that failed.
        manifest=$(run_helm "$namespace" get manifest "$POOLDECK_ADDON") &&
            own=$(say "$manifest" | list_objects "$namespace") ||
            retry_later "cannot read the Helm release $POOLDECK_ADDON"
        # Objects from `configure` go first, while their controller still runs.
        # What is left of the chart's is meant to stay.
        objects=$(say "$objects" | grep -vxF -e "${own:--}" || :)
        set_addon_field objects "$objects"
    fi
    delete_objects "$objects"
    [ -n "$release" ] || return 0
    retain_volumes "$own"
    run_helm "$namespace" uninstall "$POOLDECK_ADDON" --wait ||
        retry_later "Helm failed to uninstall $POOLDECK_ADDON" 'see the output above'
}

# A claim that never got a volume has no data. It is immutable, so it would block another attempt with another class.
delete_unbound_claims() {
    say "$objects" | awk '$2 == "PersistentVolumeClaim" { print $4, $3 }' | while read -r claim_namespace claim; do
        state=$(k -n "$claim_namespace" get pvc "$claim" --ignore-not-found \
            -o 'jsonpath={.status.phase}/{.spec.volumeName}' </dev/null) &&
            { [ "$state" != Pending/ ] || k -n "$claim_namespace" delete pvc "$claim" --wait=false </dev/null; } ||
            exit 1
    done || retry_later 'failed to delete unbound claims'
}

all_gone() {
    left=$(say "$objects" | without_data_objects | on_objects get --ignore-not-found -o name) || return
    [ -z "$left" ] || { say "$(say "$left" | head -n 1) is still being deleted"; return 1; }
}
