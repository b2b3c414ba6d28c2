# shellcheck shell=sh
# Applies POOLDECK_PATCH and POOLDECK_LIST_EDITS to a document. See src/planner/src/plan/config/config_patch.rs.

# list_patch DOCUMENT EDIT: prints a merge patch with the whole edited list.
list_patch() {
    path=$(say "$2" | cut -f 1)
    items=$(say "$1" | yaml_query "{range .${path}[*]}{@}{\"\\n\"}{end}") || return
    items=$({
        # JSONPath prints objects as JSON, but strings without quotes.
        say "$items" | sed '/^[^{]/s/.*/"&"/' | grep -vF "$(say "$2" | cut -f 3- | tr '\t' '\n')" || :
        say "$2" | cut -f 2
    } | grep . | paste -sd ,)
    if [ -n "$items" ]; then items="[$items]"; else items=null; fi
    say "{\"$(say "$path" | sed 's/\./":{"/g')\":$items$(say ".$path" | tr -cd . | tr . '}')"
}
# edited DOCUMENT
edited() {
    document=$(say "$1" | patch_yaml "$POOLDECK_PATCH") || return
    while IFS= read -r edit; do
        [ -n "$edit" ] || continue
        patch=$(list_patch "$document" "$edit") && document=$(say "$document" | patch_yaml "$patch") || return
    done <<END
${POOLDECK_LIST_EDITS:-}
END
    say "$document"
}
