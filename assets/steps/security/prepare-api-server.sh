# shellcheck shell=sh
# Writes the files that the API server's new flags will name, if the settings can work. Nothing reads them yet.
# POOLDECK_ENFORCES: the Pod Security level that becomes the default. The running pods must meet it, because the drains
# that follow would leave their workloads without replacements.
# Facts: labelling a namespace with a level warns about each pod that violates it, also in a dry run.
# include: security-lib
check() {
    has_marker "api-server-files-$POOLDECK_RUN" && each_api_server_file file_equals ||
        unsatisfied "this run has not written the API server's files"
}

apply() {
    require_our_cluster
    require_no_other_provider
    require_oidc_provider
    [ -z "${POOLDECK_ENFORCES:-}" ] || require_compliant_pods
    write_security_files
    clear_marker 'api-server-files-.*'
    set_marker "api-server-files-$POOLDECK_RUN"
}

# An API server does not start with both kinds of flags, and replacing the cluster's own file would lock out its users.
require_no_other_provider() {
    say "$POOLDECK_API_SERVER_FILES" | grep -q ^authentication- || return 0
    flag=$(grep -E -- '- --(oidc-|authentication-config=)' /etc/kubernetes/manifests/kube-apiserver.yaml |
        grep -v /etc/kubernetes/apiserver/authentication- | head -n 1)
    [ -z "$flag" ] || fail "the API server already has its own single sign-on: ${flag#*- }" \
        'cancel the run, or remove its flags from the manifests and the ConfigMap kubeadm-config'
}

require_compliant_pods() {
    level=pod-security.kubernetes.io/enforce
    warnings=$(k label namespaces --dry-run=server --overwrite -l "!$level" \
        --field-selector 'metadata.name!=kube-system' "$level=$POOLDECK_ENFORCES" 2>&1 >/dev/null) ||
        write_failed 'check the running pods' "$warnings"
    [ -z "$warnings" ] || fail "running pods would be rejected once they are recreated
$(say "$warnings" | sed 's/^Warning: //' | head -n 12)" \
        "fix them, or exempt their namespace with $(as_command \
            kubectl label namespace NAME "$level=privileged"), and resume"
}
