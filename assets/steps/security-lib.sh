# shellcheck shell=sh
# The files and checks of a pool's security settings. See src/plan/security.rs.
# POOLDECK_API_SERVER_FILES: one `NAME JSON` per line. POOLDECK_OIDC_ISSUER, POOLDECK_OIDC_CA: the provider to verify.

# each_api_server_file COMMAND: calls it with each file's path and text, until it fails.
each_api_server_file() {
    while read -r security_name security_text; do
        [ -z "$security_name" ] || "$1" "/etc/kubernetes/apiserver/$security_name" "$security_text" || return
    done <<END
${POOLDECK_API_SERVER_FILES:-}
END
}
write_private_file() { write_file "$1" 600 "$2"; }
write_security_files() { each_api_server_file write_private_file; }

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
