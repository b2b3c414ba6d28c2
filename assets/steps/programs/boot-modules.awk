# Prints `module NAME FILE` for each kernel module in `needed` that a file of modprobe.d disables.
# Arguments: the *.conf files of the modprobe.d directories, with the directory of the highest precedence first.
# Facts (modprobe.d(5)): a file hides those with its name in later directories, and `-` equals `_` in a module's name.
# `blacklist` stops systemd-modules-load and loading on demand. Hardening guides use `install MODULE /bin/false`.

BEGIN {
    split(needed, names, " ")
    for (i in names) is_needed[names[i]] = 1

    for (i = 1; i < ARGC; i++) {
        file = name = ARGV[i]
        sub(/.*\//, "", name)
        if (seen[name]++) continue

        while ((getline < file) > 0) {
            gsub(/-/, "_", $2)
            # containerd's unit runs `modprobe overlay`, which ignores a blacklist.
            is_blacklisted = $1 == "blacklist" && $2 != "overlay"
            is_disabled = is_blacklisted || ($1 == "install" && $3 ~ /(^|\/)(true|false)$/)
            if (is_disabled && $2 in is_needed && !reported[$2, file]++) print "module " $2 " " file
        }
        close(file)
    }
}
