# shellcheck shell=sh
# Prints the size of the archive that backup.sh kept on this server, and then the archive. The output is a secret.
fetch() {
    [ -r "$STATE/backup/latest.tar.gz" ] ||
        fail 'this server keeps no backup' 'see which control plane took it in `pooldeck run list`' >&2
    # One descriptor, in case the file is replaced in between.
    { stat -L -c %s /dev/stdin && cat; } <"$STATE/backup/latest.tar.gz"
}
