# Prints the host path of each container path, using the longest matching mount. Omits paths outside hostPath volumes.
# Input, in this order: lines `volume NAME [HOST_PATH]`, `mount NAME MOUNT_PATH` and `path CONTAINER_PATH`.

{ sub(/\/$/, "") }
$1 == "volume" { host[$2] = $3 }
$1 == "mount" && host[$2] != "" { mounts[$3] = host[$2] }
$1 == "path" {
    best = ""
    for (mount in mounts)
        if (index($2 "/", mount "/") == 1 && length(mount) > length(best))
            best = mount
    if (best != "")
        print mounts[best] substr($2, length(best) + 1)
}
