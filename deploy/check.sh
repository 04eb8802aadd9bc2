#!/usr/bin/env bash
# Tests the image, compose file, Kubernetes manifests, alerts and dashboards against a built binary.
# Usage: deploy/check.sh PROGRAM [PYTEST OPTION...]
#
# It needs umoci, crun, busybox-static, prometheus, iproute2 and binutils from Debian, a Python ($PYTHON, or python3) with pytest and
# kubernetes-validate, and root, which it gets through sudo. It runs in private namespaces, so the compose file's ports are free, only
# loopback is reachable, and no process outlives the script.
set -euo pipefail
home=$(cd "$(dirname "$0")" && pwd)
run=(env "MATRIXAI_BIN=$(realpath "$1")" PYTHONDONTWRITEBYTECODE=1 unshare --net --mount --pid --fork --kill-child --mount-proc)
[ "$(id -u)" = 0 ] || run=(sudo "${run[@]}")
# Debian's crun refuses to run on hosts with both cgroup v1 and v2, even when cgroups are disabled.
exec "${run[@]}" sh -ec 'ip link set lo up; mount -t tmpfs none /sys/fs/cgroup; "$@"' sh \
    "$(command -v "${PYTHON:-python3}")" -m pytest --quiet -p no:cacheprovider "$home/tests" "${@:2}"
