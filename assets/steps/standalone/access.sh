# shellcheck shell=sh
# Issues, lists, revokes or deletes grants, or prints the cluster's CA, as POOLDECK_ACCESS says. Runs on a control
# plane, outside a run. POOLDECK_GRANT is the ID to issue, or the IDs to delete.
#
# Each grant is a ServiceAccount with a name that is never reused, and bindings with that name as a label. The token
# must never reach argv, a log or a disk. Results go to stdout as parsed by src/client/src/access/mod.rs, and everything
# else to stderr.
#
# Facts: `edit` and `admin` can act as any ServiceAccount of a namespace in which they are bound, so they are never
# bound cluster-wide or in a system namespace. Deleting a ServiceAccount invalidates its tokens. The API server may
# shorten a token's lifetime (--service-account-max-token-expiration).
# include: security-lib
# include: access-namespaces.awk
accounts=pooldeck-access

fetch() {
    {
        require_our_cluster
        case $POOLDECK_ACCESS in
            issue) issue ;;
            list) list ;;
            revoke) revoke ;;
            delete) for id in $POOLDECK_GRANT; do delete_grant "$id" || api_failed "failed to delete $id"; done ;;
            authority) read_authority && result "authority $ca" ;;
        esac
    } 4>&1 >&2
}
# printf is a shell builtin, so a result never appears in a process's argv.
result() { printf '%s\n' "$*" >&4; }
api_failed() { fail "$1" "check that \`kubectl get nodes\` works on $POOLDECK_SERVER"; }

# Sets `grants` to one `ID USER ROLE NAMESPACES EXPIRES` per line, for the user or ID in POOLDECK_SUBJECT if that is
# set.
read_grants() {
    grants=$(k -n "$accounts" get serviceaccounts -l pooldeck/grant \
        -o 'jsonpath={range .items[*]}{.metadata.name} {.metadata.annotations.pooldeck/grant}{"\n"}{end}') ||
        api_failed 'failed to list the grants'
    grants=$(say "$grants" |
        awk -v subject="${POOLDECK_SUBJECT:-}" 'NF && (subject == "" || $1 "" == subject || $2 "" == subject)')
}
print_grants() { say "$grants" | while read -r grant; do [ -z "$grant" ] || result "grant $grant"; done; }
# The account goes first, because that ends the access even if a binding was copied.
delete_grant() {
    k -n "$accounts" delete serviceaccount "$1" --ignore-not-found &&
        k delete clusterrolebindings,rolebindings --all-namespaces -l "pooldeck/grant=$1"
}

list() {
    read_grants
    print_grants
}

revoke() {
    read_grants
    for id in $(say "$grants" | cut -d ' ' -f 1); do delete_grant "$id" || api_failed "failed to revoke $id"; done
    print_grants
}

read_authority() {
    ca=$(base64 -w 0 /etc/kubernetes/pki/ca.crt) ||
        fail 'the CA certificate is missing' 'check /etc/kubernetes/pki on this server'
}

issue() {
    read_grants
    for id in $(say "$grants" | awk -v now="$(date -u +%FT%TZ)" 'NF == 5 && $5 < now { print $1 }'); do
        delete_grant "$id" || :
    done
    select_namespaces
    read_authority
    id=$POOLDECK_GRANT
    grant="$POOLDECK_USER $POOLDECK_CLUSTER_ROLE $(say "$namespaces" | paste -sd ,)"
    if ! create_grant; then
        delete_grant "$id" || :
        api_failed 'failed to create the grant'
    fi
    result "grant $id $grant ${token%% *}"
    [ -z "$unconfined" ] || result "unconfined $(say "$unconfined" | paste -sd ,)"
    result "credentials $ca ${token#* }"
}

# Sets `namespaces` to those that get a binding, or `*`. Sets `unconfined` to those in which the user could run a
# privileged pod; POOLDECK_POD_SECURITY is the default level. Keep the system namespaces in sync
# with src/model/src/auth/access.rs.
select_namespaces() {
    namespaces='*' unconfined=
    case $POOLDECK_CLUSTER_ROLE:$POOLDECK_NAMESPACE in view: | cluster-admin:) return 0 ;; esac
    level_path='{.metadata.labels.pod-security\.kubernetes\.io/enforce}'
    found=$(k get namespaces \
        --field-selector "status.phase=Active${POOLDECK_NAMESPACE:+,metadata.name=$POOLDECK_NAMESPACE}" \
        -o "jsonpath={range .items[*]}{.metadata.name} $level_path{\"\\n\"}{end}") ||
        api_failed 'failed to list the namespaces'
    if [ "$POOLDECK_CLUSTER_ROLE" != view ]; then
        addons=$(addon_namespaces) || api_failed 'failed to list the add-ons'
        [ -z "$POOLDECK_NAMESPACE" ] || refuse_addon_namespace "$POOLDECK_NAMESPACE" "$addons"
        found=$({ say "$addons"; say -; say "$found"; } | awk "$ACCESS_NAMESPACES_AWK")
        unconfined=$(say "$found" |
            awk -v unlabelled="$POOLDECK_POD_SECURITY" '(NF > 1 ? $2 : unlabelled) == "privileged" { print $1 }')
    fi
    namespaces=$(say "$found" | cut -d ' ' -f 1)
    [ -n "$namespaces" ] ||
        fail "namespace \`$POOLDECK_NAMESPACE\` not found" 'create it with `kubectl create namespace`'
}

# Sets `token` to `EXPIRES TOKEN`.
create_grant() {
    grant_objects | k apply --server-side --validate=false -f - >/dev/null &&
        token=$(k -n "$accounts" create token "$id" --duration="${POOLDECK_TTL}s" \
            -o 'jsonpath={.status.expirationTimestamp} {.status.token}') &&
        k -n "$accounts" annotate serviceaccount "$id" --overwrite "pooldeck/grant=$grant ${token%% *}" >/dev/null
}

# The account starts with the requested expiry, so that an interrupted grant is pruned too.
grant_objects() {
    cat <<EOT
apiVersion: v1
kind: Namespace
metadata:
  name: $accounts
  labels: {app.kubernetes.io/managed-by: pooldeck, pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: $id
  namespace: $accounts
  labels: {pooldeck/grant: $id}
  annotations: {pooldeck/grant: "$grant $(date -u -d "+$POOLDECK_TTL seconds" +%FT%TZ)"}
automountServiceAccountToken: false
EOT
    say "$namespaces" | while read -r namespace; do
        kind=RoleBinding
        [ "$namespace" != '*' ] || kind=ClusterRoleBinding namespace=
        cat <<EOT
---
apiVersion: rbac.authorization.k8s.io/v1
kind: $kind
metadata: {name: pooldeck-$id, namespace: "$namespace", labels: {pooldeck/grant: $id}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: $POOLDECK_CLUSTER_ROLE}
subjects: [{kind: ServiceAccount, name: $id, namespace: $accounts}]
EOT
    done
}
