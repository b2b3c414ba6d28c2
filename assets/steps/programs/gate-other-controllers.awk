# Prints `WORKLOAD MOST READY` for each controller that is counted by its pods. MOST is the most Ready pods that it has
# had at any gate, or has now.
# Input: a file named `before` with lines of `WORKLOAD PREVIOUS MOST`, then the output of workload-pods.awk.

!NF || $1 ~ /\/(Deployment|StatefulSet|DaemonSet|Job|Pod|PodDisruptionBudget)\// { next }
FILENAME ~ /before$/ {
    most[$1] = $3 + 0
    next
}
$4 == "ready" && ++ready[$1] > most[$1] + 0 { most[$1] = ready[$1] }
END {
    for (workload in most) print workload, most[workload], ready[workload] + 0
}
