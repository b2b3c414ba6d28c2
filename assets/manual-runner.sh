# shellcheck shell=sh disable=SC2154
# Runs one step of a manual procedure the way the captain does: check, apply or undo, check again. A step that consists
# of kubectl commands has no check.
# src/state/src/run/manual.rs appends the step_ID, token_ID and source_NAME functions and the call to manual_main.
# step_ID and token_ID export the script's variables and set step_sources, step_hosts, step_machines and
# step_reversible.

manual_exit() {
    printf '%s\n' "$2" >&2
    exit "$1"
}

# Never call this in a condition: that would disable `set -e` inside the step.
manual_run() (
    eval "$(for name in $step_sources; do "source_$name"; done)"
    main "$1"
)

manual_claim_value() { sed -n "s/^$1=//p" /var/lib/pooldeck/claim 2>/dev/null; }

# Checks that the step may run on this host, and sets the variables that a captain would supply.
manual_prepare() {
    POOLDECK_HOST_MACHINE=$(cat /etc/machine-id 2>/dev/null)
    case " $step_machines " in
        *" ${POOLDECK_HOST_MACHINE:-none} "*) ;;
        *) manual_exit 77 "error: machine ID mismatch: run this step on $step_hosts" ;;
    esac
    claim_run=$(manual_claim_value run)
    [ "${claim_run:-0}" -le "$POOLDECK_RUN" ] ||
        manual_exit 79 "error: this procedure is obsolete: run $claim_run has claimed the server since"
    [ -z "$(systemctl list-units --plain --no-legend --state=running "pooldeck-$POOLDECK_FLEET-*" 2>/dev/null)" ] ||
        manual_exit 75 'error: a pooldeck step is still running on this server; wait for it to finish'
    # The host's own epoch passes its fence without locking out the next captain.
    POOLDECK_EPOCH=$({
        echo 1
        manual_claim_value epoch
        sed -n "s/^$POOLDECK_FLEET //p" /var/lib/pooldeck/epoch 2>/dev/null
    } | sort -n | tail -n 1)
    POOLDECK_HOLDER="${SUDO_USER:-root} on $(uname -n)"
    POOLDECK_AT=$(date -u +%Y-%m-%dT%H:%M:%SZ)
    export POOLDECK_HOST_MACHINE POOLDECK_EPOCH POOLDECK_HOLDER POOLDECK_AT
    # A step's deadline counts from its first attempt, which may be long ago. The operator decides when to give up.
    [ -z "${POOLDECK_DEADLINE:-}" ] || POOLDECK_DEADLINE=999999999
}

# manual_fail CODE: reports a step that could not be verified after its script exited with CODE.
manual_fail() {
    [ "$1" != 75 ] || manual_exit 75 'not finished yet: run the same command again'
    manual_exit 1 'error: the step failed; do not continue with the next one'
}

manual_apply() {
    step_credentials=
    if [ -n "${POOLDECK_PROXY_CREDENTIALS:-}${POOLDECK_REGISTRY_CREDENTIALS:-}" ]; then
        credentials_format='one line of proxy=USER:PASSWORD and registry=HOST=BASE64 words'
        [ ! -t 0 ] || echo "Enter the credentials as $credentials_format:" >&2
        IFS= read -r step_credentials
        [ -n "$step_credentials" ] ||
            manual_exit 2 "error: this step needs credentials on stdin, as $credentials_format"
    fi
    printf '%s' "$step_credentials" | manual_run check
    case $? in
        0) manual_exit 0 'already done' ;;
        1) ;;
        *) manual_exit 75 'error: cannot determine the current state; nothing was changed' ;;
    esac
    step_input=$step_credentials
    if command -v "token_$1" >/dev/null; then
        [ ! -t 0 ] || echo "Paste the output of \`sh manual.sh token $1\`:" >&2
        IFS= read -r step_input
        [ -n "$step_input" ] || manual_exit 2 "error: this step needs the output of \`sh manual.sh token $1\` on stdin"
    fi
    # printf is a shell builtin, so the token never appears in a process's arguments.
    printf '%s' "$step_input" | manual_run apply
    step_code=$?
    printf '%s' "$step_credentials" | manual_run check
    case $? in
        0) manual_exit 0 'done' ;;
        1) manual_fail "$step_code" ;;
        *) manual_fail 75 ;;
    esac
}

manual_undo() {
    [ "$step_reversible" = true ] || manual_exit 2 'error: this step cannot be undone'
    manual_run undo </dev/null
    step_code=$?
    [ "$step_code" = 0 ] || manual_fail "$step_code"
    export POOLDECK_UNDONE=1
    manual_run check </dev/null
    [ $? = 1 ] || manual_fail 75
    manual_exit 0 'undone'
}

# manual_kubectl VERB [FLAG...]
manual_kubectl() {
    step_verb=$1
    shift
    [ "$step_verb" != check ] || manual_exit 2 'error: this step has no check; it is safe to repeat or undo'
    [ "$step_verb" = apply ] || [ "$step_reversible" = true ] || manual_exit 2 'error: this step cannot be undone'

    export POOLDECK_DRAIN_FLAGS=
    for flag in "$@"; do
        case $flag in
            [!-]* | *[!A-Za-z0-9=./,_-]*) manual_exit 2 "error: \`$flag\` is not a flag of the form --NAME[=VALUE]" ;;
        esac
        POOLDECK_DRAIN_FLAGS="$POOLDECK_DRAIN_FLAGS $flag"
    done

    manual_run "$step_verb" </dev/null
    step_code=$?
    [ "$step_code" = 0 ] || manual_fail "$step_code"
    manual_exit 0 'done'
}

manual_main() {
    case ${2:+step}:${1:-} in
        step:apply | step:undo | step:check) step_function=step_$2 ;;
        step:token) step_function=token_$2 ;;
        *)
            manual_exit 2 \
                'usage: sh manual.sh apply|undo|check|token STEP (the steps are listed at the top of this file)'
            ;;
    esac
    command -v "$step_function" >/dev/null || manual_exit 2 "error: \`$1 $2\` is not part of this procedure"
    "$step_function"
    case $#:${POOLDECK_APPLY_COMMANDS:-} in
        2:* | *':kubectl drain '*) ;;
        *) manual_exit 2 'error: only a drain takes flags' ;;
    esac

    manual_prepare
    if [ -n "${POOLDECK_APPLY_COMMANDS+set}" ]; then
        step_verb=$1
        shift 2
        manual_kubectl "$step_verb" "$@"
    fi
    case $1 in
        apply) manual_apply "$2" ;;
        undo) manual_undo ;;
        check) manual_run check </dev/null ;;
        token) manual_run fetch </dev/null ;;
    esac
}
