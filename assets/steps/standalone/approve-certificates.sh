# shellcheck shell=sh
# Approves the CertificateSigningRequests in POOLDECK_REQUESTS (`NAME/UID` words), which the captain has checked.
# Facts: the spec of a request is immutable, so one with the same UID is the one that was checked. A JSON patch is
# atomic.
fetch() {
    require_our_cluster >&2
    approved='{"type":"Approved","status":"True","reason":"PooldeckApproved",
"message":"The requester and its names match a member of the pool."}'
    for request in $POOLDECK_REQUESTS; do
        operations="[{\"op\":\"test\",\"path\":\"/metadata/uid\",\"value\":\"${request#*/}\"},
{\"op\":\"add\",\"path\":\"/status\",\"value\":{\"conditions\":[$approved]}}]"
        k patch csr "${request%/*}" --subresource=approval --type=json -p "$operations" >&2 || failed=1
    done
    [ -z "${failed:-}" ]
}
