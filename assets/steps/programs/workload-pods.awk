# Prints `WORKLOAD POD NODE STATE CREATED READY_SINCE HAS_RESTARTED` for each pod. A missing value is `-`.
#
# WORKLOAD is NAMESPACE/KIND/NAME. A pod that is not expected to be replaced is its own workload, of the kind `Pod`.
# STATE is succeeded, failed, terminating, ready, unschedulable or unready.
#
# Input: one line per pod, with these fields. Run it with -F '|'.
#   1  namespace      5  deletion timestamp                     9  restart policy
#   2  name           6  status of the Ready condition         10  the label pod-template-hash
#   3  node           7  time of its last transition           11  creation timestamp
#   4  phase          8  reason of the PodScheduled condition  12  restart counts of the containers
#                                                              13  the controller's owner reference, as JSON

# Kubernetes does not validate owner references, so a value that is not a plain name counts as missing.
function owner_field(key) {
    if (!match($13, "\"" key "\":\"[A-Za-z0-9][A-Za-z0-9.-]*\"")) return ""
    return substr($13, RSTART + length(key) + 4, RLENGTH - length(key) - 5)
}
function workload(    kind, name, stem) {
    kind = owner_field("kind")
    name = owner_field("name")
    if (kind == "" || name == "" || kind == "Node") return "Pod/" $2

    # The pods of workflows and CI runners end by themselves, and only their controller knows whether they should have.
    if (kind != "Job" && ($9 == "Never" || $9 == "OnFailure")) return "Pod/" $2

    stem = substr(name, 1, length(name) - length($10) - 1)
    if (kind == "ReplicaSet" && name == stem "-" $10) return "Deployment/" stem
    return kind "/" name
}
function state() {
    if ($4 == "Succeeded" || $4 == "Failed") return tolower($4)
    if ($5 != "") return "terminating"
    if ($6 == "True") return "ready"
    return $8 == "Unschedulable" ? "unschedulable" : "unready"
}
function or_dash(value) { return value == "" ? "-" : value }

NF >= 13 {
    has_restarted = ($12 ~ /[1-9]/) ? "yes" : "no"
    print $1 "/" workload(), $2, or_dash($3), state(), or_dash($11), or_dash($7), has_restarted
}
