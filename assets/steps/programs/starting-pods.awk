# Prints `NAME UID` for each pod that is not Ready yet, and has neither failed nor crashed repeatedly.
# Input: one line per pod, with these fields. Run it with -F '|'.
#   1  NAME UID
#   2  phase
#   3  deletion timestamp
#   4  status of the Ready condition
#   5  reasons why containers are waiting
#   6  restart counts of the containers that are not ready

$2 == "Succeeded" || $2 == "Failed" || $3 != "" || $4 == "True" { next }
{ gsub(/ContainerCreating|PodInitializing| /, "", $5) }
$5 == "" && $6 !~ /[2-9]|[0-9][0-9]/ { print $1 }
