# shellcheck shell=sh
# Makes the bindings named `pooldeck-oidc-CHECKSUM` equal to POOLDECK_BINDINGS, one `NAMESPACE/NAME JSON` per line. The
# namespace of a ClusterRoleBinding is empty. A missing namespace is created, and none is ever deleted.
# POOLDECK_WRITABLE: the namespaces in which a group newly gets `edit` or `admin`.
# POOLDECK_REMOVED: the groups that no binding may name any more, one per line.
#
# Facts: a group with `admin` can change its own binding, but not rename it. A deleted binding stays in effect while it
# has finalizers, and cannot get new ones. The name of a binding can have any character except `/` and `%`.
# include: security-lib
# include: bindings-of-groups.awk
wanted() { say "$POOLDECK_BINDINGS" | cut -d ' ' -f 1 | sort; }
# Prints `NAMESPACE/NAME` for each of pooldeck's bindings. With the final slash, no name can imitate another's line.
existing() {
    names=$(k get clusterrolebindings,rolebindings --all-namespaces \
        -o 'jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name}/{"\n"}{end}') || return
    say "$names" | sed -nE 's|^([a-z0-9-]*/pooldeck-oidc-[0-9a-f]+)/$|\1|p'
}
# Prints the bindings that name a removed group, on one line.
survivors() {
    [ -n "${POOLDECK_REMOVED:-}" ] || return 0
    query='{range .items[*]}binding {.metadata.namespace}/{.metadata.name}{"\n"}'
    query=$query'{range .subjects[*]}{.kind} {.name}{"\n"}{end}{end}'
    subjects=$(k get clusterrolebindings,rolebindings --all-namespaces -o "jsonpath=$query") || return
    say "$subjects" | awk "$BINDINGS_OF_GROUPS_AWK"
}

check() {
    current=$(existing 2>&1) || inconclusive "$current"
    [ "$(say "$current" | sort)" = "$(wanted)" ] || { unsatisfied 'the groups have other roles'; return; }
    others=$(survivors 2>&1) || inconclusive "$others"
    [ -z "$others" ] || unsatisfied 'a removed group still has a role'
}

apply() {
    current=$(existing) || keep_waiting 'cannot read from the API server'
    [ -z "${POOLDECK_WRITABLE:-}" ] || addons=$(addon_namespaces) || keep_waiting 'cannot read from the API server'
    for namespace in ${POOLDECK_WRITABLE:-}; do
        refuse_addon_namespace "$namespace" "$addons"
    done
    for binding in $(say "$current" | grep -vxF "$(wanted)"); do
        case $binding in
            /*) delete_binding clusterrolebinding "${binding#/}" ;;
            *) delete_binding rolebinding "${binding#*/}" -n "${binding%/*}" ;;
        esac
    done
    [ -z "$POOLDECK_BINDINGS" ] || create_bindings

    # They may be the operator's own, so they are not deleted.
    others=$(survivors) || keep_waiting 'cannot read from the API server'
    [ -z "$others" ] || fail "a removed group still has a role through bindings that pooldeck did not create: $others" \
        'delete them, or remove the group from their subjects, and resume the run'
}

# delete_binding KIND NAME [-n NAMESPACE]
delete_binding() {
    k_write 'delete a binding' delete "$@" --ignore-not-found --wait=false
    held=$(k get "$@" --ignore-not-found -o name) || keep_waiting 'cannot read from the API server'
    [ -z "$held" ] || k_write 'remove the finalizers of a binding' patch "$@" --type=merge -p "$NO_FINALIZERS"
}

create_bindings() {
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
