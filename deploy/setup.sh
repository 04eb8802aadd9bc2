#!/bin/sh
# Setup steps for the containers of deploy/compose.yaml and deploy/kubernetes/. The image has no shell, so this script runs with a busybox
# that another container copied to /tools. Every step of the setup is idempotent.
set -eu
PATH=$PATH:/tools
# The certificate of a gateway or of a worker's metrics names a node key that nobody holds, so it cannot be used to impersonate a coordinator.
NO_NODE=0000000000000000000000000000000000000000000000000000000000000000

# issue AUTHORITY VOLUME NODE_KEY HOST...: issues a new VOLUME/tls/cert.pem and key.pem.
issue() {
    authority=$1 to=$2/tls node=$3
    shift 3
    rm -rf "$to/new"
    mkdir -p "$to/new"
    # The certificate is written next to the CA's files, whose own directory may be read-only.
    ln -s "$authority/ca.pem" "$authority/ca.key" "$to/new"
    # shellcheck disable=SC2046 # Names of hosts have no blanks.
    matrixai certs node "$node" --dir "$to/new" $(printf ' --host %s' "$@") > /dev/null
    mv "$to"/new/node-*.key "$to/key.pem"
    mv "$to"/new/node-*.pem "$to/cert.pem"
    rm -r "$to/new"
}

# certify AUTHORITY VOLUME HOST...: issues the certificate of the coordinator whose data is on that volume.
certify() {
    key=$(matrixai coordinator key --data "$2/coordinator")
    authority=$1 volume=$2
    shift 2
    issue "$authority" "$volume" "$key" "$@" localhost 127.0.0.1
}

# Retries a command for two minutes, because the service that it calls may still be starting.
patiently() {
    for _ in $(seq 240); do
        if "$@" > /dev/null 2>&1; then return; fi
        sleep 0.5
    done
    "$@"
}

certificates() {
    [ -e /volumes/operator/certs/ca.key ] || matrixai certs ca --dir /volumes/operator/certs
    cp /volumes/operator/certs/ca.pem /volumes/public/
    for each in /volumes/coordinator-*; do certify /volumes/operator/certs "$each" "${each##*/}"; done
    for each in /volumes/worker-*; do issue /volumes/operator/certs "$each" $NO_NODE "${each##*/}"; done
    issue /volumes/operator/certs /volumes/gateway $NO_NODE gateway localhost 127.0.0.1
    metrics_key
}

# Prometheus runs as another user, so the file is readable by all. Its volume is mounted only there.
metrics_key() {
    [ ! -s /volumes/metrics-key/gateway.key ] || return 0
    set -- --data /volumes/gateway/gateway prometheus
    key=$(matrixai gateway key add "$@" --admin --tokens-per-day 1 || matrixai gateway key rotate "$@")
    (umask 022; echo "$key" > /volumes/metrics-key/gateway.key)
}

found_once() {
    ls /volumes/coordinator-*/coordinator/genesis > /dev/null 2>&1 || cat /volumes/coordinator-*/coordinator/founding.key |
        matrixai cluster init --test --stake 0 --dispute 1min --founding-key - --key /volumes/operator/account.key
}

open_account() { matrixai account show --key "$1" || matrixai account new --key "$1"; }

# Each worker gets its own owner, because machines of the same owner cannot verify each other.
found() {
    patiently found_once
    for each in /volumes/worker-*; do patiently open_account "$each/owner.key"; done
    patiently open_account /volumes/gateway/account.key
    # The faucet may refuse a later start, which has money already.
    matrixai faucet 100 --key /volumes/gateway/account.key || true
}

offer_once() {
    machine=$(matrixai machine list --output json --key "$1" | sed -n 's/.*"machine":"\([0-9a-f]*\)".*/\1/p')
    [ -n "$machine" ] || return 1
    # List all offers, because those of a machine that has not reconnected yet are hidden by default.
    offers=$(matrixai offer list --mine --all --output json --key "$1") || return 1
    echo "$offers" | grep -qE '"status":"(open|rented)"' || matrixai offer make "$machine" --price "$2" --valid 30d --key "$1"
}

offers() {
    for each in /volumes/worker-*; do patiently offer_once "$each/owner.key" "0.${each##*-}"; done
}

# backup NAME: backs up every coordinator.
backup() {
    for each in /volumes/coordinator-*; do
        matrixai cluster backup "/volumes/backups/${1:?name the backup}/${each##*/}" --data "$each/coordinator"
    done
}

# restore NAME: restores every coordinator from the first one's state. Their current data is moved aside.
restore() {
    from=/volumes/backups/${1:?name the backup}
    if matrixai cluster status > /dev/null 2>&1; then
        echo "A coordinator is still running. Stop the network with 'docker compose stop' first." >&2
        exit 1
    fi
    # Nothing is moved before all members have been restored.
    for each in /volumes/coordinator-*; do
        rm -rf "$each/restored"
        matrixai cluster restore "$from/coordinator-1" --member "$from/${each##*/}" --data "$each/restored" --lose-later-entries > /dev/null
    done
    for each in /volumes/coordinator-*; do
        [ ! -e "$each/coordinator" ] || mv "$each/coordinator" "$each/before-$(date -u +%Y-%m-%dT%H-%M-%S)"
        mv "$each/restored" "$each/coordinator"
    done
    echo "The coordinators are restored. Start them with 'docker compose up -d'."
}

# replace NUMBER SERVICE: lets the new coordinator of a service take the place of the node with this number.
replace() {
    key=$(matrixai coordinator key --data "/volumes/${2:?name the node number and the service}/coordinator")
    matrixai cluster replace "$1" "$key@$2:7600@$2:7680" --key /volumes/operator/account.key
}

case ${1:-} in
    certify | certificates | found | offers | backup | restore | replace) "$@" ;;
    *)
        echo "usage: setup.sh certify AUTHORITY VOLUME HOST... | certificates | found | offers" >&2
        echo "       setup.sh backup NAME | restore NAME | replace NUMBER SERVICE" >&2
        exit 2
        ;;
esac
