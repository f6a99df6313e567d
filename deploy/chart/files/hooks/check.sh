#!/bin/bash
# Runs before each install, upgrade and rollback, in the new image and with the new values.
#
# First the hook refuses each change that can't be made safely, and names the steps that can. Only
# then does it prepare the change: it sets the passwords, moves the data off the pods that will go,
# and writes the Secret that the pods mount. A refusal changes no pod, no Secret and no data.
# shellcheck source-path=SCRIPTDIR
set -euo pipefail
shopt -s inherit_errexit
source "${0%/*}/kubernetes.sh"
source "${0%/*}/passwords.sh"
source "${0%/*}/tls.sh"

stateful_set=/apis/apps/v1/namespaces/$NAMESPACE/statefulsets/$NAME

# count_pods TEXT: prints the number of nodes whose pod has this piece of JSON.
count_pods() {
    grep --only-matching --fixed-strings -- "$1" <<<"$pods" | wc -l || true
}

# Whether a node of a founded cluster runs, even if that node is loading its data or has no majority.
runs() {
    local address said
    ((ready_count == 0)) || return 0
    ((pod_count > 0)) || return 1
    for address in ${FLOTILLA_AT//,/ }; do
        said=$(timeout 5 flotilla shell --at "$address" FLOTILLA STATUS 2>&1) || true
        # A node that rejects the password may well be such a node.
        [[ $said != *WRONGPASS* && -z $(field "${said//\\/}" cluster) ]] || return 0
    done
    return 1
}

# A DNS server may remember for 30 s that a new pod had no name.
await_names() {
    local address deadline=$((SECONDS + 40))
    while ((SECONDS < deadline)); do
        for address in ${FLOTILLA_AT//,/ }; do
            ! getent hosts "${address%:*}" >/dev/null || return 0
        done
        sleep 1
    done
}

# Chooses the connection and the password that the running nodes accept. The operator may have
# changed the user `default` with ACL SETUSER, so only a step that needs the login fails without it.
log_in() {
    local password
    [[ ! -s /tls/ca.crt ]] || ((plain_pods > 0)) || export FLOTILLA_TLS_CA=/tls/ca.crt
    for password in "$@"; do
        export FLOTILLA_PASSWORD=$password
        if login_error=$(flotilla shell PING 2>&1); then
            login_error=''
            return
        fi
    done
}

# require_login PURPOSE
require_login() {
    [[ -z $login_error ]] || refuse "the chart must log in to $1, and can't:" "$login_error" \
        "Put a valid password of the user 'default' into the Secret $SECRET, and add its key to passwordKeys."
}

# Kubernetes would refuse this change too, but only after Helm has changed other objects.
check_storage() {
    [[ -n $nodes ]] || return 0
    local claim=${nodes#*\"volumeClaimTemplates\":} size class
    size=$(field "$claim" storage)
    class=$(field "$claim" storageClassName)
    [[ $class == "$STORAGE_CLASS" && $(bytes "$size") == "$(bytes "$STORAGE_SIZE")" ]] && return
    refuse "a StatefulSet can't change its volumes, which have size $size and class '$class'. To enlarge them:" \
        "  1. kubectl get pvc -n $NAMESPACE -l app=$NAME -o name | xargs kubectl patch -n $NAMESPACE \\" \
        "         -p '{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"$STORAGE_SIZE\"}}}}'" \
        "  2. kubectl delete statefulset $NAME -n $NAMESPACE --cascade=orphan    # the pods keep running" \
        '  3. Repeat this helm upgrade.' \
        'For another class or a smaller size, leave out step 1. Then replace the volumes: docs/kubernetes.md.'
}

# bytes QUANTITY: Kubernetes stores 1024Mi as 1Gi.
bytes() {
    numfmt --from=auto "${1/k/K}" 2>/dev/null || echo "$1"
}

# Prints the highest feature level that this image supports, which only a running node tells.
level_of_image() (
    unset "${!FLOTILLA_@}"
    flotilla serve --seeds 127.0.0.1:7000 --insecure --data "$TMPDIR/node" &>/dev/null &
    trap 'kill -KILL $!' EXIT
    for _ in {1..100}; do
        ! status=$(flotilla shell --at 127.0.0.1:7000 FLOTILLA STATUS 2>/dev/null) || break
        sleep 0.2
    done
    field "${status//\\/}" known_level
)

check_image() {
    local status level known upgraded
    upgraded=$(count_new_images flotilla "$pods")
    ((upgraded < pod_count)) || return 0
    [[ -z $FINISHES ]] || refuse "not all nodes run $IMAGE yet, and a finished upgrade has no way back." \
        '  1. Run helm upgrade --wait with the new image, and without finishUpgrade.' \
        '  2. Check your application. Then set finishUpgrade.'
    [[ -z $login_error ]] || return 0
    status=$(flotilla shell FLOTILLA STATUS)
    level=$(field "${status//\\/}" level)
    known=$(level_of_image)
    ((level <= ${known:?The image has not told its feature level.})) ||
        refuse "the cluster is at feature level $level, and $IMAGE supports only $known: its upgrade is finished." \
            'To go back, install a new release of that image with restore.from, from a backup of before the upgrade.'
}

# A replaced pod that finds no machine of its own would stay down.
check_machines() {
    local shared
    [[ -n $SPREADS ]] && ((NODES > 1)) || return 0
    shared=$(grep --only-matching '"nodeName":"[^"]*' <<<"$pods" | cut -d '"' -f 4 | sort | uniq --repeated) || true
    [[ -z $shared ]] || refuse "several nodes run on one machine (${shared//$'\n'/, }), whose loss may take all their replicas." \
        'Add machines, and replace those pods one by one, with their volumes if these are local: docs/kubernetes.md.' \
        'Or accept that risk, as for a trial, with requireMachineSpread=false.'
}

# Helm would only wait, and Kubernetes shows the reason only among a pod's events.
announce_machines() {
    [[ -n $SPREADS ]] && ((NODES > 1 && NODES > ready_count)) || return 0
    echo "each of the $NODES pods stays Pending until it gets a machine of its own."
    echo '  For a trial on fewer machines, set nodes=1 or requireMachineSpread=false.'
}

# Sets `leaving` to the addresses of the members whose pods will go.
check_shrinking() {
    local pod replicas members said
    leaving=()
    replicas=$(field "$nodes" replicas)
    replicas=${replicas:-$pod_count}
    ((replicas > NODES)) || return 0
    require_login 'move the data off the last pods'
    # The exit code tells the cluster's health, which `leave` judges itself.
    members=$(flotilla status --json) || true
    [[ -n $members ]] || refuse 'no node has told the members of the cluster. Try again when the pods are ready.'
    for ((pod = NODES; pod < replicas; pod++)); do
        [[ $members != *"\"$NAME-$pod.$DOMAIN:7000\""* ]] || leaving+=("$NAME-$pod.$DOMAIN:7000")
    done
    ((${#leaving[@]} == 0)) || said=$(flotilla leave --dry-run "${leaving[@]}" 2>&1) ||
        refuse "the cluster can't shrink to $NODES nodes:" "$said" \
            "Run such commands as: kubectl exec -n $NAMESPACE $NAME-0 -- flotilla …"
}

# Sets `restore` to the state of the restore. Only a new release gets one, and only once.
check_restore() {
    restore=$(secret_key "$active" restore)
    if [[ -z $RESTORE_FROM ]]; then
        restore=''
    elif [[ -z $restore ]] && $is_running; then
        refuse 'restore.from fills only a new release, and this one is in use. Install under another name,' \
            "or bring keys back with: kubectl exec -n $NAMESPACE $NAME-0 -- flotilla restore --help"
    elif [[ -z $restore || -z $first_volume ]]; then
        restore=pending
    fi
}

# Kubernetes replaces the last pod first, and goes on only while all replaced pods are ready.
warn_of_unready_pods() {
    ((ready_count < pod_count)) || return 0
    echo 'warning: some pods are not ready. If this upgrade is to mend them, delete them afterwards:'
    echo "  kubectl delete pod -n $NAMESPACE POD. A healthy node waits for them before it stops."
}

nodes=$(api GET "$stateful_set")
pods=$(api GET "/api/v1/namespaces/$NAMESPACE/pods?labelSelector=app%3D$NAME")
first_volume=$(api GET "/api/v1/namespaces/$NAMESPACE/persistentvolumeclaims/data-$NAME-0")
active=$(api GET "$secrets/$NAME-active")
pod_count=$(count_pods '"--data=/data/node"')
ready_count=$(grep -oE '"type":"Ready",("observedGeneration":[0-9]+,)?"status":"True"' <<<"$pods" | wc -l) || true
count_tls_pods
read_former_secret
((ready_count == 0)) || await_names
((pod_count == 0)) || log_in "$former_password"
is_running=false
! runs || is_running=true

[[ -z $TLS_SECRET ]] || check_certificate
read_wanted_secret
check_restore
announce_machines
if $is_running; then
    [[ -z $login_error ]] || log_in "${passwords[@]}"
    check_storage
    check_machines
    check_tls_change
    check_secret_change
    check_password_change
    check_image
    check_shrinking
    check_password_login

    warn_of_unready_pods
    write_generated_keys
    apply_password_change
    # Before the long step, since Helm takes this hook's Role away when its timeout ends.
    write_active_secret
    ((${#leaving[@]} == 0)) || flotilla leave "${leaving[@]}"
else
    check_stored_passwords
    write_generated_keys
    write_active_secret
    # A StatefulSet replaces its next pod only when the last one is ready, and no node gets ready
    # alone. So the hook deletes the StatefulSet, which Helm creates again; the volumes stay. If the
    # StatefulSet has these values already, there is nothing to mend, or nobody would create it again.
    if [[ -n $nodes && $nodes != *"$VALUES_HASH"* ]]; then
        echo 'no node of a founded cluster runs, so all pods are replaced at once'
        api DELETE "$stateful_set" >/dev/null
    fi
fi
