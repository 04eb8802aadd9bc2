#!/usr/bin/env bash
# Tests the image, compose file, Kubernetes manifests, alerts and dashboards against a built binary.
# Usage: deploy/check.sh PROGRAM [PYTEST OPTION...]
#
# docs/operate/containers.md lists what it needs. It gets root through sudo, and starts its own Docker daemon and Kubernetes cluster in private
# namespaces, so the compose file's ports are free, no other host is reachable, and no process outlives the script.
set -euo pipefail
home=$(cd "$(dirname "$0")" && pwd)
run=(env "MATRIXAI_BIN=$(realpath "$1")" "PATH=$PATH" PYTHONDONTWRITEBYTECODE=1 unshare --net --mount --pid --fork --kill-child --mount-proc)
[ "$(id -u)" = 0 ] || run=(sudo "${run[@]}")
# An empty /run hides the sockets of the host's own Docker daemon and containerd. The shell stays as process 1 to reap orphans.
exec "${run[@]}" sh -ec 'ip link set lo up; mount -t tmpfs none /run; "$@"; exit' sh \
    "$(command -v "${PYTHON:-python3}")" -m pytest --quiet -p no:cacheprovider "$home/tests" "${@:2}"
