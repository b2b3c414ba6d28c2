# shellcheck shell=sh disable=SC2154
# Streams a unit's output from line FROM as `oLINE` records, followed by `fCODE BOOT_ID` when it has finished, or `a`
# if there is neither a unit nor a result. Exits when stdin closes, so it does not outlive the connection.
# Inputs: ROOT, UNIT, FROM.
dir=$ROOT/$UNIT
absent() { printf 'a\n'; finish; }
finish() { kill "$watch" 2>/dev/null; exit 0; }
exec 3<&0
{ read -r _; kill "$$"; } <&3 >/dev/null 2>&1 &
watch=$!
exec 3<&- </dev/null
[ -e "$dir/output" ] || absent
exec 4<"$dir/output"
lines_read=0 part='' open='' tries=0 quiet=0
print_new_lines() {
    while IFS= read -r line <&4; do
        [ "$lines_read" -lt "$FROM" ] || printf 'o%s%s\n' "$part" "$line"
        lines_read=$((lines_read + 1)) part=''
    done
    part=$part$line
}
# Whether the unit exists but may not have locked its `alive` file yet.
still_starting() {
    exec 6>>"$ROOT/starting" && flock -s 6 && exec 6>&-
    case $(systemctl show --property=ActiveState "$UNIT" 2>/dev/null) in
        ActiveState=active* | ActiveState=activating) ;;
        *) [ -e "$dir/result" ] || [ -e "$dir/alive" ] ;;
    esac
}
while [ ! -e "$dir/result" ]; do
    before=$lines_read
    print_new_lines
    if [ "$lines_read" = "$before" ]; then quiet=$((quiet + 1)); else quiet=0; fi
    if [ -z "$open" ] && [ -e "$dir/alive" ]; then
        exec 5<"$dir/alive"
        open=yes
    fi
    if [ -n "$open" ]; then
        # flock returns as soon as the unit exits. Poll less often while there is no output, because each poll forks.
        if [ "$quiet" -lt 2 ]; then pause=0.5; else pause=2; fi
        ! flock -s -w "$pause" 5 || [ -e "$dir/result" ] || { print_new_lines; absent; }
    else
        tries=$((tries + 1))
        [ $((tries % 40)) != 0 ] || still_starting || absent
        sleep 0.01
    fi
done
print_new_lines
[ -z "$part" ] || [ "$lines_read" -lt "$FROM" ] || printf 'o%s\n' "$part"
read -r code boot <"$dir/result"
printf 'f%s %s\n' "$code" "$boot"
finish
