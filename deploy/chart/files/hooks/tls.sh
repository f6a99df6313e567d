# shellcheck shell=bash
# The checks of a change of TLS, for check.sh.

check_certificate() {
    local file purpose said
    for file in tls.crt tls.key ca.crt; do
        [[ -s /tls/$file ]] || refuse "the Secret $TLS_SECRET is missing, or lacks the key $file." \
            'Create it first. If a parent chart makes this Secret, set disableHooks=true.'
    done
    # A node is a client of the nodes that it dials.
    for purpose in sslserver sslclient; do
        said=$(openssl verify -partial_chain -CAfile /tls/ca.crt -untrusted /tls/tls.crt -purpose $purpose \
            -verify_hostname "$NAME-$((NODES - 1)).$DOMAIN" /tls/tls.crt 2>&1) ||
            refuse "the nodes would not accept the certificate in $TLS_SECRET:" "$said" \
                "It must be signed by ca.crt, be valid for servers and clients, and name *.$DOMAIN and $HOST."
    done
    [[ $(openssl x509 -in /tls/tls.crt -noout -pubkey) == "$(openssl pkey -in /tls/tls.key -pubout)" ]] ||
        refuse "tls.key in $TLS_SECRET is not the key of tls.crt."
    # Not refused: the clients may use another name, or no TLS.
    openssl x509 -in /tls/tls.crt -noout -checkhost "$HOST" | grep --quiet 'does match' ||
        echo "warning: clients of $HOST will refuse the certificate, which lacks that name"
}

# Sets `plain_pods` and `strict_pods`: the nodes without TLS, and those that need TLS on links.
count_tls_pods() {
    local with_tls
    with_tls=$(count_pods '"--tls-cert=/tls/tls.crt"')
    plain_pods=$((pod_count - with_tls))
    strict_pods=$((with_tls - $(count_pods '"--keep-plain-links"')))
    # This flag has an effect only until all nodes have TLS.
    ((plain_pods == 0)) || strict_pods=$((strict_pods - $(count_pods '"--allow-plain-links"')))
}

# Each restarted node must be able to link to the nodes that have not restarted yet.
check_tls_change() {
    if [[ -z $TLS_SECRET ]]; then
        ((strict_pods == 0)) || refuse 'a node without TLS could not link to the others. Turn TLS off in two steps:' \
            '  1. Keep tlsSecretName, and run helm upgrade --wait with tlsOnly=false and keepPlainLinks=true.' \
            '  2. Move the clients off TLS, and remove tlsSecretName and keepPlainLinks.'
    elif [[ -n $PLAIN_LINKS ]]; then
        local flag=--allow-plain-links
        [[ -z $KEEPS_PLAIN_LINKS ]] || flag=--keep-plain-links
        [[ $(flotilla serve --help) == *$flag* ]] ||
            refuse "the image $IMAGE can't switch a running cluster to or from TLS. Upgrade the image first."
    elif ((plain_pods > 0)); then
        refuse 'a node that requires TLS could not link to the others. Turn TLS on in two steps:' \
            '  1. Run helm upgrade --wait with tlsSecretName and without tlsOnly. Under Argo CD, also set allowPlainLinks.' \
            '  2. Move the clients to TLS. Then set tlsOnly=true, and remove any allowPlainLinks.'
    fi
    [[ -z $TLS_SECRET ]] || ((plain_pods > 0)) || check_authority
}

# A running node and a node with another Secret must trust each other. The running node's expired
# certificate must not block its repair. A node that accepts the link waits, so the timeout ends it.
check_authority() {
    local said
    (($(count_pods "\"secretName\":\"$TLS_SECRET\"") < pod_count)) || return 0
    said=$(timeout 5 openssl s_client -brief -ign_eof -partial_chain -no_check_time -alpn flotilla-link \
        -CAfile /tls/ca.crt -cert /tls/tls.crt -cert_chain /tls/tls.crt -key /tls/tls.key \
        -connect "$NAME-0.$DOMAIN:7000" </dev/null 2>&1) || true
    [[ $said != *'Verification error'* && $said != *'alert'* ]] ||
        refuse "the running nodes and one with $TLS_SECRET would not trust each other. Change the CA in three steps:" \
            '  1. Add the new CA to ca.crt of the present Secret.' \
            '  2. Replace tls.crt and tls.key.' \
            '  3. Remove the old CA.' \
            'Wait two minutes after each step, so that all pods have the files. No restart is needed.'
}
