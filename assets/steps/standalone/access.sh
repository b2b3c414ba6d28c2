# shellcheck shell=sh
# Issues, lists or deletes grants, or prints the cluster's CA, as POOLDECK_ACCESS says. Runs on a control
# plane, outside a run. POOLDECK_GRANT is the ID to issue, or the IDs to delete.
#
# Each grant is a ServiceAccount with a name that is never reused, and bindings with that name as a label. The token
# must never reach argv, a log or a disk. Results go to stdout as parsed by src/client/src/access/mod.rs and
# src/model/src/auth/access.rs, and everything else to stderr.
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
            delete) delete_and_report ;;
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

list() {
    read_grants
    say "$grants" | while read -r grant; do [ -z "$grant" ] || result "grant $grant"; done
}

# Prints `deleted ID` or `kept ID REASON` for each grant.
delete_and_report() {
    # shellcheck disable=SC2086 # IDs are single words
    delete_grants $POOLDECK_GRANT || api_failed "cannot read from the API server: $(one_line "$existing")"
    for id in $POOLDECK_GRANT; do
        if say "$kept" | grep -qxF "$id"; then
            # The rejection of an admission webhook does not name the object.
            reason=$(say "$errors" | grep -F "\"$id\"") || reason=$errors
            result "kept $id $(one_line "${reason:-its ServiceAccount still exists}")"
        else
            result "deleted $id"
        fi
    done
}

# delete_grants ID...: sets `kept` to the grants whose account still exists, and `errors` to kubectl's errors. Fails if
# it cannot tell which exist.
#
# Deleting the account ends the access, even if a binding was copied. The bindings are only cleanup: their subject may
# be able to add finalizers to them or multiply them, so they go last and their result is ignored.
delete_grants() {
    errors=$(k_briefly -n "$accounts" delete serviceaccounts "$@" --ignore-not-found --wait=false 2>&1 >/dev/null)
    find_kept "$@" || return
    if [ -n "$kept" ]; then
        # A token outlives the deletion of its account by a minute if that has a finalizer.
        # shellcheck disable=SC2086 # IDs are single words
        errors="$errors
$(k_briefly -n "$accounts" patch serviceaccounts $kept --type=merge -p "$NO_FINALIZERS" 2>&1 >/dev/null)"
        errors=$(say "$errors" | awk 'NF && !seen[$0]++')
        find_kept "$@" || return
    fi
    k_briefly delete clusterrolebindings,rolebindings --all-namespaces --wait=false \
        -l "pooldeck/grant in ($(printf '%s\n' "$@" | paste -sd ,))" >/dev/null 2>&1 || :
}
# Ignores labels and annotations, which a cluster administrator can remove from its own account.
find_kept() {
    existing=$(k -n "$accounts" get serviceaccounts -o 'jsonpath={range .items[*]}{.metadata.name}{"\n"}{end}' 2>&1) ||
        return
    kept=$(for account in "$@"; do say "$existing" | grep -xF "$account" || :; done)
}
# Like k, but limits all requests of a command together, so that three such commands fit into the time of a `fetch`.
k_briefly() { timeout 8 kubectl --kubeconfig /etc/kubernetes/admin.conf "$@"; }

read_authority() {
    ca=$(base64 -w 0 /etc/kubernetes/pki/ca.crt) ||
        fail 'the CA certificate is missing' 'check /etc/kubernetes/pki on this server'
}

issue() {
    read_grants
    expired=$(say "$grants" | awk -v now="$(date -u +%FT%TZ)" 'NF == 5 && $5 < now { print $1 }')
    # shellcheck disable=SC2086 # IDs are single words
    [ -z "$expired" ] || delete_grants $expired || :
    select_namespaces
    read_authority
    id=$POOLDECK_GRANT
    grant="$POOLDECK_USER $POOLDECK_CLUSTER_ROLE $(say "$namespaces" | paste -sd ,)"
    if ! create_grant; then
        delete_grants "$id" || :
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
