# Prints the containers that did not stop cleanly, as the JSON object that src/model/src/cluster/termination.rs reads.
# It lists as many as fit into the result of a step, and counts the others.
# Input: lines of `NAMESPACE/POD CONTAINER CAUSE`. A repeated attempt can repeat a line.

seen[$0]++ { next }
{ entry = sprintf("{\"pod\":\"%s\",\"container\":\"%s\",\"cause\":\"%s\"}", $1, $2, $3) }
length(entries entry) < 4000 {
    entries = entries (entries == "" ? "" : ",") entry
    next
}
{ unlisted++ }
END { printf "{\"containers\":[%s],\"unlisted\":%d}\n", entries, unlisted }
