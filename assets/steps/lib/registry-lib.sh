# shellcheck shell=sh
# Asks registries whether they have an image, through the mirrors, proxy and credentials that containerd would use.
# It works before containerd is installed, with curl or wget. Credentials and tokens stay out of argv and off the disk.
# Facts: the requests are from the OCI Distribution Specification and Docker's "Token Authentication Specification".
# HEAD requests do not count towards Docker Hub's rate limit. containerd's docs/hosts.md describes the mirrors' URLs.
# include: containerd-lib
# include: no-proxy-matches.awk
MANIFEST_TYPES='application/vnd.oci.image.index.v1+json, application/vnd.docker.distribution.manifest.list.v2+json'
MANIFEST_TYPES="$MANIFEST_TYPES, application/vnd.oci.image.manifest.v1+json"
MANIFEST_TYPES="$MANIFEST_TYPES, application/vnd.docker.distribution.manifest.v2+json, */*"

# find_url_host URL: sets url_host to the host and port.
find_url_host() { url_host=${1#*://} url_host=${url_host%%/*}; }

# resolve_image IMAGE: succeeds if a mirror or the registry has the image. Otherwise sets `problem` to `login`,
# `missing`, `denied` or `unreachable`, in this order of precedence, and `problem_host` and `problem_cause` to match.
# Call find_image_endpoints first.
resolve_image() {
    image_registry=${1%%/*} image_path=${1#*/}
    image_reference=${image_path##*:}
    case $image_path in *@*) image_reference=${image_path#*@} ;; esac
    image_path=${image_path%%[:@]*}
    problems=
    for endpoint in $image_endpoints; do
        request_manifest "$endpoint"
        case $http_status in
            # A registry's portal, a proxy and a login page all answer with HTML.
            200)
                case $http_content_type in
                    *[Hh][Tt][Mm][Ll]*) ;;
                    *) prefer_endpoint "$endpoint" && return 0 ;;
                esac
                problem='4 unreachable' http_status='' http_error='the response is a web page instead of a manifest'
                ;;
            401 | 403) if [ -n "$login_rejected" ]; then problem='1 login'; else problem='3 denied'; fi ;;
            404) problem='2 missing' ;;
            # An insecure registry is tried with both protocols, and the wrong one gives no status or 400.
            '' | 400) problem='5 unreachable' ;;
            *) problem='4 unreachable' ;;
        esac
        find_url_host "$endpoint"
        problems="$problems$problem $url_host ${http_status:+HTTP $http_status}$http_error
"
    done
    # shellcheck disable=SC2034 # for the caller
    read -r _ problem problem_host problem_cause <<END
$(printf %s "$problems" | sort -s -k 1,1)
END
    return 1
}
# find_image_endpoints REGISTRY: sets image_endpoints to the API URLs that containerd tries: the registry's mirrors,
# then the registry itself.
find_image_endpoints() {
    image_endpoints=$({
        registry_endpoints | awk -v name="$1" '$1 == name { for (i = 2; i <= NF; i++) print $i }'
        if [ "$1" = docker.io ]; then say https://registry-1.docker.io; else say "https://$1"; fi
    } | sed 's|/*$||; \|/v2/.|b; \|/v2$|b; s|$|/v2|' | awk '!seen[$0]++')
}
# prefer_endpoint URL: makes later lookups try this endpoint first, because those before it may have to time out.
prefer_endpoint() {
    others=
    for other in $image_endpoints; do [ "$other" = "$1" ] || others="$others $other"; done
    image_endpoints=$1$others
}
# request_manifest ENDPOINT: sets http_status as for http_request, and login_rejected if the password was refused.
request_manifest() {
    manifest_url=$1/$image_path/manifests/$image_reference login_rejected=
    find_url_host "$1"
    [ "$url_host" = "$image_registry" ] || manifest_url="$manifest_url?ns=$image_registry"
    head_or_get "$manifest_url"
    [ "$http_status" = 401 ] || return 0
    find_url_host "$http_url"
    manifest_url=$http_url challenge=$(http_header www-authenticate) login=$(registry_login "$url_host")
    case $challenge in
        [Bb]earer*)
            token_url=$(challenge_value realm)
            case $token_url in *'?'*) token_url="$token_url&" ;; *) token_url="$token_url?" ;; esac
            # A mirror may keep the image under a longer path.
            repository_path=${manifest_url#*/v2/}
            token_scope=$(challenge_value scope | grep . || say "repository:${repository_path%/manifests/*}:pull")
            token_url="${token_url}service=$(challenge_value service | sed 's/ /%20/g')"
            for item in $token_scope; do token_url="$token_url&scope=$item"; done
            http_request GET "$token_url" "${login:+Basic $login}"
            [ "$http_status" != 401 ] || login_rejected=${login:+yes}
            [ "$http_status" = 200 ] || return 0
            token=$(printf %s "$http_body" | tr -d '\r\n' | sed 's/\\u003d/=/g; s|\\/|/|g' |
                sed -nE 's/.*"(access_)?token" *: *"([^"\\]*)".*/\2/p')
            head_or_get "$manifest_url" "Bearer $token"
            ;;
        *)
            [ -n "$login" ] || return 0
            head_or_get "$manifest_url" "Basic $login"
            [ "$http_status" != 401 ] || login_rejected=yes
            ;;
    esac
}
head_or_get() {
    http_request HEAD "$@"
    [ "$http_status" != 405 ] || http_request GET "$@"
}
challenge_value() { say "$challenge" | sed -n "s/.*[ ,]$1=\"\([^\"]*\)\".*/\1/p"; }
# registry_login HOST: prints the inventory's `USER:PASSWORD` for this host in base64, if it has one.
registry_login() {
    say "${registry_auth:-}" | sed 's/^docker\.io /registry-1.&/' | awk -v host="$1" '$1 == host { print $2; exit }'
}

# http_request HEAD|GET URL [AUTHORIZATION]: follows redirects, and sets http_url to the last URL. Sets http_status and
# http_body, or else empties them and sets http_error. Only the first origin receives the authorization.
http_request() {
    http_url=$2 authorization=${3:-}
    for _ in 1 2 3 4 5 6; do
        http_status='' http_error=''
        case $http_url in http://* | https://*) ;; *) http_error='invalid URL in the response'; return 0 ;; esac
        http_body=$(http_send "$1" "$http_url" 2>"${http_log:?}")
        read_http_log
        [ -n "$http_status" ] || http_error=$(grep . "$http_log" | head -n 1 | redact_urls | grep . || say 'timed out')
        case $http_status in 30[12378]) ;; *) return 0 ;; esac
        origin=$(say "$http_url" | cut -d / -f -3) http_url=$(http_header location)
        case $http_url in "$origin"/*) ;; /*) http_url=$origin$http_url ;; *) authorization= ;; esac
    done
}
# Sets http_status and http_content_type from the last response in http_log.
read_http_log() {
    http_content_type=
    while read -r header; do
        case $header in
            HTTP/[0-9]*' '*) http_status=${header#* } http_status=${http_status%%[!0-9]*} ;;
            [Cc][Oo][Nn][Tt][Ee][Nn][Tt]-[Tt][Yy][Pp][Ee]:*) http_content_type=${header#*:} ;;
        esac
    done <"$http_log"
}
http_header() { tr -d '\r' <"$http_log" | sed -n "s/^ *$1: *//Ip" | head -n 1; }
# http_send METHOD URL: prints the body, and writes the response headers or the error to stderr.
http_send() {
    export http_proxy="${http_proxy:-${HTTP_PROXY:-}}" https_proxy="${https_proxy:-${HTTPS_PROXY:-}}"
    if [ -z "$http_proxy$https_proxy" ] ||
        say "${no_proxy:-}" | tr , '\n' | awk -v url="$2" "$NO_PROXY_MATCHES_AWK"; then
        unset http_proxy https_proxy
    fi
    unset HTTP_PROXY HTTPS_PROXY no_proxy NO_PROXY
    if has curl; then
        [ "$1" = GET ] || set -- "$@" --head -o /dev/null
        shift
        say "${authorization:+header = \"Authorization: $authorization\"}" |
            curl -q -K - -gsS --connect-timeout 10 -m 30 --suppress-connect-headers -D /dev/fd/2 \
                -H "Accept: $MANIFEST_TYPES" "$@"
    else
        config_option=--no-config
        if [ -n "$authorization" ]; then
            # wget cannot read its configuration from a pipe, so it gets a file in memory that has no name.
            wget_config=$(mktemp -p /dev/shm) && exec 5>"$wget_config" && rm "$wget_config" || return
            say "header = Authorization: $authorization" >&5
            config_option=--config=/dev/fd/5
        fi
        timeout 30 wget $config_option -nv -S -O - -t 1 --connect-timeout=10 --max-redirect=0 --no-hsts \
            --no-netrc ${ca_bundle:+"--ca-certificate=$ca_bundle"} --header "Accept: $MANIFEST_TYPES" --method "$@"
    fi
}
