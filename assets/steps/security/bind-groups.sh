# shellcheck shell=sh
# Makes the bindings with the label `pooldeck/oidc` equal to POOLDECK_BINDINGS, one `NAMESPACE/NAME JSON` per line. The
# namespace of a ClusterRoleBinding is empty. A missing namespace is created, and none is ever deleted.
# POOLDECK_WRITABLE: the namespaces in which a group newly gets `edit` or `admin`.
# include: security-lib
wanted() { say "$POOLDECK_BINDINGS" | cut -d ' ' -f 1 | sort; }
existing() {
    k get clusterrolebindings,rolebindings --all-namespaces -l pooldeck/oidc \
        -o 'jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name}{"\n"}{end}'
}

check() {
    current=$(existing 2>&1) || inconclusive "$current"
    [ "$(say "$current" | sort)" = "$(wanted)" ] || unsatisfied 'the groups have other roles'
}

apply() {
    current=$(existing) || keep_waiting 'cannot read from the API server'
    [ -z "${POOLDECK_WRITABLE:-}" ] || addons=$(addon_namespaces) || keep_waiting 'cannot read from the API server'
    for namespace in ${POOLDECK_WRITABLE:-}; do
        refuse_addon_namespace "$namespace" "$addons"
    done
    for binding in $(say "$current" | grep -vxF "$(wanted)"); do
        case $binding in
            /*) k_write 'delete a binding' delete clusterrolebinding "${binding#/}" --ignore-not-found ;;
            *) k_write 'delete a binding' -n "${binding%/*}" delete rolebinding "${binding#*/}" --ignore-not-found ;;
        esac
    done
    [ -n "$POOLDECK_BINDINGS" ] || return 0
    require_oidc_provider
    for namespace in $(wanted | cut -d / -f 1 | uniq); do
        found=$(k get namespace "$namespace" --ignore-not-found -o name) ||
            keep_waiting 'cannot read from the API server'
        [ -n "$found" ] || k_write "create the namespace $namespace" create namespace "$namespace"
    done
    response=$(say "$POOLDECK_BINDINGS" | cut -d ' ' -f 2- |
        k apply --server-side --force-conflicts --validate=false -f - 2>&1) ||
        write_failed 'bind the groups' "$response"
}
