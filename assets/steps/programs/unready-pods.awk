# Prints `NAMESPACE NAME UID STATE` for each pod that should be Ready but is not. STATE is image, crash, failed, probing
# or waiting.
# Input: one line per pod, with these fields. Run it with -F '|'.
#   1  NAMESPACE NAME UID
#   2  phase
#   3  deletion timestamp
#   4  status of the Ready condition
#   5  reasons why containers are waiting
#   6  restart counts of the containers that are not ready
#   7  start times of the running containers whose startup probe has not passed

$2 == "Succeeded" || $3 != "" || $4 == "True" { next }
{ gsub(/ContainerCreating|PodInitializing| /, "", $5) }
$5 ~ /Image/ {
    print $1, "image"
    next
}
$5 ~ /CrashLoop/ || $6 ~ /[2-9]|[0-9][0-9]/ {
    print $1, "crash"
    next
}
$5 != "" || $2 == "Failed" {
    print $1, "failed"
    next
}
{ print $1, ($7 == "" ? "waiting" : "probing") }
