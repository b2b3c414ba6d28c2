# shellcheck shell=sh
# The files and checks of a pool's security settings. See src/planner/src/plan/config/security.rs.
# POOLDECK_API_SERVER_FILES: one `NAME JSON` per line. POOLDECK_OIDC_ISSUER, POOLDECK_OIDC_CA: the provider to verify.

# A merge patch that lets the deletion of an object finish.
# shellcheck disable=SC2034 # for the scripts that include this file
NO_FINALIZERS='{"metadata":{"finalizers":null}}'

# each_api_server_file COMMAND: calls it with each file's path and text, until it fails.
each_api_server_file() {
    while read -r security_name security_text; do
        [ -z "$security_name" ] || "$1" "/etc/kubernetes/apiserver/$security_name" "$security_text" || return
    done <<END
${POOLDECK_API_SERVER_FILES:-}
END
}
write_private_file() { write_file "$1" 600 "$2"; }
write_security_files() {
    each_api_server_file write_private_file
    # No flag of a hardened pool names this file, so joins and backups omit it. The operator may have edited it.
    files=/etc/kubernetes/apiserver
    [ -d $files ] && [ ! -e $files/admission.yaml ] || return 0
    write_file $files/admission.yaml 600 'apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: {enforce: privileged, warn: baseline, audit: baseline}
      exemptions: {namespaces: [kube-system]}'
}

# Ends the step unless the provider's discovery document can be read as the API server reads it: from this server,
# without a proxy, and with the same issuer. kubectl serves as the HTTPS client, and prompts unless it has a token.
require_oidc_provider() {
    [ -n "${POOLDECK_OIDC_ISSUER:-}" ] || return 0
    discovery=${POOLDECK_OIDC_ISSUER%/}/.well-known/openid-configuration
    location=${discovery#https://} authority=
    if [ -n "${POOLDECK_OIDC_CA:-}" ]; then
        authority=/run/pooldeck/oidc-ca.crt
        write_file "$authority" 600 "$POOLDECK_OIDC_CA"
    fi
    document=$(kubectl --kubeconfig=/dev/null --server="https://${location%%/*}" --token=unused --request-timeout=10s \
        --certificate-authority="$authority" get --raw "/${location#*/}" 2>&1) ||
        retry_later "cannot read $discovery
$(one_line "$document")" 'check `issuer` and `ca_certificates` under `oidc`, and that the control planes reach it'
    say "$document" | tr -d '\\[:space:]' | grep -qF "\"issuer\":\"$POOLDECK_OIDC_ISSUER\"" ||
        fail "the provider at $discovery has another issuer" 'copy `issuer` from that document, with any final slash'
}

addon_namespaces() {
    k get deployments,daemonsets,statefulsets -A -l pooldeck/addon \
        -o 'jsonpath={range .items[*]}{.metadata.namespace}{"\n"}{end}'
}
# refuse_addon_namespace NAME ADDON_NAMESPACES: `edit` and `admin` can act as any ServiceAccount of their namespace, and
# that of an ingress controller, for example, can read every Secret.
refuse_addon_namespace() {
    ! say "$2" | grep -qxF "$1" ||
        fail "an add-on runs in the namespace \`$1\`, and its privileges could be taken over" \
            'use the role `view`, or another namespace'
}
