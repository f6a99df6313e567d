# shellcheck shell=bash
# The nodes' secret and the passwords, for check.sh.
#
# The operator edits the Secret $SECRET, but the pods mount $NAME-active. Only these functions copy
# one to the other, after they have checked the change and told the cluster. The copy has the keys
#
#     secret, password    the files of the nodes
#     hashes              the SHA-256 of each password that the chart has given the user `default`
#     stored              not empty once the cluster stores these passwords
#     secret_since        the time at which `secret` last changed under running nodes
#     restore             "pending" or "done", if the release began with restore.from

hash_of() {
    printf %s "$1" | sha256sum | cut -d ' ' -f 1
}

# Sets `secret`, `passwords` and `hashes`. Generates the missing keys of the chart's own Secret, and
# sets `generated` to their names and values.
read_wanted_secret() {
    local json key value
    json=$(api GET "$secrets/$SECRET")
    generated=()
    passwords=()
    hashes=()
    for key in secret $PASSWORD_KEYS; do
        value=$(secret_key "$json" "$key")
        if [[ -z $value && -z $MAKES_SECRET ]]; then
            refuse "the Secret $SECRET is missing, or lacks the key '$key'." \
                'Create it first, or remove secretName, so that the chart makes a Secret.' \
                'If a parent chart makes this Secret, set disableHooks=true.'
        elif [[ -z $value && $key == secret ]] && $is_running; then
            refuse "the Secret $SECRET is missing, or lacks the key 'secret' of the running nodes." \
                "Create it again. Each pod has the values in /secrets."
        elif [[ -z $value ]]; then
            value=$(openssl rand -hex 32)
            generated+=("$key" "$value")
        fi
        if [[ $key == secret ]]; then
            secret=$value
        else
            # A node reads only the first line.
            passwords+=("${value%%$'\n'*}")
            hashes+=("$(hash_of "${passwords[-1]}")")
        fi
    done
}

# Call this after the last check, and before the cluster or a pod gets a generated value.
write_generated_keys() {
    ((${#generated[@]} == 0)) || write_secret "$SECRET" "${generated[@]}"
}

# Sets `former_secret`, `former_password` and `former_hashes` to what the nodes use or have used.
read_former_secret() {
    local json=$active
    # The pods of a chart without hooks mount the operator's Secret.
    if [[ -z $active ]] || ((pod_count > 0 && $(count_pods "\"secretName\":\"$NAME-active\"") == 0)); then
        json=$(api GET "$secrets/$SECRET")
    fi
    stored=${first_volume:+$(secret_key "$active" stored)}
    secret_since=$(secret_key "$active" secret_since)
    former_secret=$(secret_key "$json" secret)
    former_password=$(secret_key "$json" password | head -n 1)
    read -ra former_hashes <<<"$(secret_key "$json" hashes)"
    ((${#former_hashes[@]} > 0)) || former_hashes=("$(hash_of "$former_password")")
}

# has_line TEXT LINE
has_line() {
    [[ $'\n'$1$'\n' == *$'\n'"$2"$'\n'* ]]
}

# Whether every node has read `secret` since its last change. Kubernetes updates a pod's files within
# two minutes, but a node of release 0.5.0 reads them only at its start.
have_all_read_secret() {
    local first_start
    if [[ $secret_since < $(date --utc --date '2 minutes ago' +%FT%TZ) && $(flotilla serve --help) == *'reloaded when it changes'* ]] &&
        (($(count_new_images flotilla "$pods") == pod_count)); then
        return 0
    fi
    first_start=$(grep --only-matching '"startTime":"[^"]*' <<<"$pods" | sort | head -n 1)
    [[ ! ${first_start##*\"} < $secret_since ]]
}

# A node proves itself with the first line of its secret, and accepts every line.
check_secret_change() {
    [[ $secret != "$former_secret" ]] || return 0
    if has_line "$secret" "${former_secret%%$'\n'*}" && has_line "$former_secret" "${secret%%$'\n'*}"; then
        have_all_read_secret || refuse "some nodes may not have read the last change of the key 'secret'." \
            'Wait two minutes, and try again. Nodes of release 0.5.0 need a restart instead:' \
            "  kubectl rollout restart statefulset/$NAME -n $NAMESPACE"
        secret_since=$(date --utc +%FT%TZ)
        return
    fi
    refuse "a restarted node could not link to the others, since the key 'secret' of $SECRET has changed." \
        "The present value is in the Secret $NAME-active. Change the key in three steps:" \
        '  1. Add the new secret as a second line.' \
        '  2. Swap the two lines.' \
        '  3. Remove the old secret.' \
        'After each step run helm upgrade, and wait two minutes, so that all pods have the file.'
}

# Sets `added` and `dropped` to the hashes that change. Clients need a password that stays valid.
check_password_change() {
    local hash
    added=()
    dropped=()
    for hash in "${hashes[@]}"; do
        [[ ${former_hashes[*]} == *"$hash"* ]] || added+=("$hash")
    done
    for hash in "${former_hashes[@]}"; do
        [[ ${hashes[*]} == *"$hash"* ]] || dropped+=("$hash")
    done
    ((${#dropped[@]} == ${#former_hashes[@]})) || return 0
    refuse 'every present password would end at once, which locks all clients out.' \
        "The present password is in the Secret $NAME-active. Replace a password in three steps:" \
        "  1. Keep the present password under its key in $SECRET, and put the new one under another key." \
        "  2. Run helm upgrade --reuse-values --set 'passwordKeys={NEW_KEY,OLD_KEY}', and move the clients." \
        "  3. Run helm upgrade --reuse-values --set 'passwordKeys={NEW_KEY}'."
}

check_password_login() {
    ((${#added[@]} + ${#dropped[@]} == 0)) || require_login 'change the passwords'
}

# Without a running node the chart can't change the passwords that the kept volumes store.
check_stored_passwords() {
    [[ -n $stored && ${hashes[*]} != "${former_hashes[*]}" ]] || return 0
    refuse "the volumes of this release store other passwords than those of passwordKeys ($PASSWORD_KEYS)." \
        "Set passwordKeys as it was when the nodes last ran. The first password is in the Secret $NAME-active." \
        "To start without the data, run kubectl delete pvc -n $NAMESPACE -l app=$NAME."
}

# Changes the user `default` in the cluster, where the change applies to all nodes at once. Passwords
# that somebody has added with ACL SETUSER stay.
apply_password_change() {
    ((${#added[@]} + ${#dropped[@]} > 0)) || return 0
    # A rule that removes an unknown hash fails. Adding the hash first lets an attempt be repeated.
    flotilla shell -- ACL SETUSER default "${hashes[@]/#/#}" "${dropped[@]/#/#}" "${dropped[@]/#/!}" >/dev/null
    stored=yes
    export FLOTILLA_PASSWORD=${passwords[0]}
    echo "passwords of the user 'default': ${#added[@]} added, ${#dropped[@]} dropped"
}

write_active_secret() {
    write_secret "$NAME-active" secret "$secret" password "${passwords[0]}" hashes "${hashes[*]}" \
        stored "$stored" secret_since "$secret_since" restore "$restore"
}
