# Writes each entry of an apt source list to its own file, named PREFIX + NUMBER + "." + TYPE. Prints nothing.
# Input: a source list. Of the one-line format, only `deb` lines are kept.
# Parameters: `prefix` starts the file names. `type` is `list` for the one-line format or `sources` for deb822.

BEGIN {
    if (type == "sources")
        RS = ""
}
type == "sources" || $1 == "deb" {
    entry = prefix (1000 + NR) "." type
    print >entry
    close(entry)
}
