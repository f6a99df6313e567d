# shellcheck shell=bash
# Requests to the Kubernetes API, for the hooks. The hooks run in the nodes' image, so that a release
# needs no second image. That image has OpenSSL, but neither kubectl nor a parser of JSON.

# The Job sets these. check.sh also gets the release's values, as templates/hooks.yaml lists them.
: "${NAME:?}" "${NAMESPACE:?}" "${SECRET:?}" "${NODES:?}"

account=/var/run/secrets/kubernetes.io/serviceaccount
secrets=/api/v1/namespaces/$NAMESPACE/secrets

# refuse LINE...: ends the hook, and so the change.
refuse() {
    printf '%s\n' "error: $1" "${@:2}" >&2
    exit 1
}

# api METHOD PATH [JSON]: prints the answer's JSON, or nothing if GET finds no object.
api() {
    local body=${3-} type=application/json server=kubernetes.default.svc answer
    [[ $1 != PATCH ]] || type=application/merge-patch+json
    # With HTTP/1.0 the answer is not in chunks. Its status line tells a failure better than
    # OpenSSL's exit code, which also fails if the server just closes the connection. The account's CA
    # may be an intermediate one.
    answer=$(
        printf '%s\r\n' "$1 $2 HTTP/1.0" "Authorization: Bearer $(<$account/token)" \
            "Content-Type: $type" "Content-Length: ${#body}" '' | cat - <(printf %s "$body") |
            timeout 30 openssl s_client -quiet -verify_quiet -verify_return_error -partial_chain \
                -CAfile $account/ca.crt -verify_hostname $server -connect $server:443 2>"$TMPDIR/api.log"
    ) || true
    case "$1 ${answer:9:3}" in
        *' 20'?) echo "${answer#*$'\r\n\r\n'}" ;;
        'GET 404') ;;
        *) refuse "Kubernetes has not accepted $1 $2:" "${answer#*$'\r\n\r\n'}" "$(<"$TMPDIR/api.log")" ;;
    esac
}

# field JSON NAME: prints the first number or simple string of that name. The comma or brace rules
# out the escaped copy of an object that `kubectl apply` keeps in an annotation.
field() {
    [[ ! $1 =~ [{,]\"$2\":(\"([^\"]*)\"|([0-9]+)) ]] || echo "${BASH_REMATCH[2]}${BASH_REMATCH[3]}"
}

# image_of_hook: prints the image of this pod. That is $IMAGE, as an admission policy has changed it.
image_of_hook() {
    local own
    own=$(api GET "/api/v1/namespaces/$NAMESPACE/pods?fieldSelector=metadata.name%3D$HOSTNAME")
    images_of hook "$own"
}

# images_of CONTAINER JSON: prints the image of each container of that name.
images_of() {
    grep --only-matching "\"name\":\"$1\",\"image\":\"[^\"]*" <<<"$2" | cut -d '"' -f 8 || true
}

# count_new_images CONTAINER JSON: prints the number of such containers that run $IMAGE. A policy may
# have added a digest to the image, or have replaced its tag or its registry.
count_new_images() {
    local admitted found count=0
    admitted=$(image_of_hook)
    for found in $(images_of "$1" "$2"); do
        if [[ $found == "$IMAGE" || $found == "$IMAGE"@* || $found == "$admitted" ]]; then
            count=$((count + 1))
        fi
    done
    echo $count
}

# secret_key JSON KEY: prints the value of a Secret's key, without any carriage return at a line's end.
secret_key() {
    [[ $1 =~ [{,]\"data\":(\{[^\}]*) ]] || return 0
    field "${BASH_REMATCH[1]}" "${2//./\\.}" | base64 --decode | sed 's/\r$//'
}

# write_secret NAME KEY VALUE...: sets these keys, and creates the Secret if it is missing.
write_secret() {
    local name=$1 data='' existing
    shift
    while (($# > 0)); do
        data+="${data:+,}\"$1\":\"$(printf %s "$2" | base64 --wrap 0)\""
        shift 2
    done
    existing=$(api GET "$secrets/$name")
    if [[ -n $existing ]]; then
        api PATCH "$secrets/$name" "{\"data\":{$data}}" >/dev/null
    else
        local metadata="{\"name\":\"$name\",\"labels\":{\"app\":\"$NAME\"}}"
        api POST "$secrets" "{\"metadata\":$metadata,\"data\":{$data}}" >/dev/null
    fi
}

# Sets `active` to the Secret that the pods mount, and gives its password to the commands of flotilla.
use_active_secret() {
    active=$(api GET "$secrets/$NAME-active")
    FLOTILLA_PASSWORD=$(secret_key "$active" password)
    export FLOTILLA_PASSWORD
}
