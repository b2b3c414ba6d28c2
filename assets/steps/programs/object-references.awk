# Prints a YAML document that names each object, in the API version that the server has. Omits kinds that it lacks.
# Input: lines `served API_VERSION KIND`, followed by lines `API_VERSION KIND NAME [NAMESPACE]`.

# Returns the API group, which is empty for the core group.
function group(version) {
    return sub(/\/.*/, "", version) ? version : ""
}

$1 == "served" {
    versions[group($2), $3] = $2
    next
}
(group($1), $2) in versions {
    printf "---\napiVersion: %s\nkind: %s\n", versions[group($1), $2], $2
    printf "metadata: {name: \"%s\", namespace: \"%s\"}\n", $3, $4
}
