# Prints `RESOURCE.VERSION.GROUP` for each requested API that a Kubernetes release no longer serves. An API of the core
# group has no `.GROUP`.
#
# Input: the metrics of an API server, in the Prometheus text format.
# Parameter `target`: the release's minor number, such as 37 for 1.37.

# Returns the value of a label on the current line, or an empty string.
function label(name,    prefix_length) {
    if (!match($0, "[{,]" name "=\"[^\"]*"))
        return ""
    prefix_length = length(name) + 3
    return substr($0, RSTART + prefix_length, RLENGTH - prefix_length)
}

/^apiserver_requested_deprecated_apis[{]/ && $NF > 0 {
    if (split(label("removed_release"), release, ".") == 2 && release[2] + 0 <= target + 0)
        print label("resource") "." label("version") (label("group") ? "." label("group") : "")
}
