#!/bin/bash
# Runs after an upgrade in which finishUpgrade names the nodes' image. The nodes have that image
# since an earlier upgrade, and the archiver has just got it. This hook raises the feature level.
# shellcheck source-path=SCRIPTDIR
set -euo pipefail
shopt -s inherit_errexit
source "${0%/*}/kubernetes.sh"

use_active_secret
[[ -z $TLS_SECRET || -n $PLAIN_LINKS ]] || export FLOTILLA_TLS_CA=/tls/ca.crt

# An older archiver may not understand the changes of the new level.
is_archiver_replaced() {
    local json status upgraded
    json=$(api GET "/apis/apps/v1/namespaces/$NAMESPACE/deployments/$NAME-archiver") || return 1
    [[ -n $json ]] || return 0
    upgraded=$(count_new_images archiver "$json") || return 1
    ((upgraded > 0)) || refuse "the archiver would not run $IMAGE: remove archive.imageTag."
    status=${json##*\"status\":\{}
    [[ $(field "{$status" observedGeneration) == "$(field "$json" generation)" ]] &&
        [[ $(field "{$status" updatedReplicas) == 1 && $(field "{$status" replicas) == 1 ]]
}

# Each later upgrade with the same values runs this hook again, and has nothing to wait for.
[[ $(flotilla upgrade 2>&1) != *'the highest that its nodes support'* ]] || exit 0
# The same upgrade may be restarting nodes, and finishing needs all of them.
said='the archiver has not been replaced'
while ((SECONDS < 240)); do
    if is_archiver_replaced && said=$(flotilla upgrade --finish 2>&1); then
        echo "$said"
        exit
    fi
    sleep 1
done
refuse "the upgrade is not finished: $said" 'Repeat this helm upgrade when all pods are ready.'
