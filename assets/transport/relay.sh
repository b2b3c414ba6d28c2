# shellcheck shell=sh disable=SC2154,SC2016
# Connects stdin and stdout to a TCP port on loopback until either side closes. Prints MARK once it is connected.
# Inputs: PORT, MARK. Without --norc, a bash started by sshd would read ~/.bashrc, which may print.
# `wait -n` is not an option: it misses a job that has already exited, and the relay would then never end.
exec bash --norc -c '
    exec 3<>"/dev/tcp/127.0.0.1/$1" 4<&0 || exit
    echo "$2"
    cat <&3 &
    download=$!
    { cat; kill "$download"; } <&4 >&3 2>&- &
    wait "$download"
    kill "$!" 2>&-' relay "$PORT" "$MARK"
