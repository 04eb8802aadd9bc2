#!/usr/bin/env bash
# Checks image, compose file, Kubernetes manifests, alerts and dashboards with a built program: deploy/check.sh PROGRAM [PYTEST OPTION...]
#
# Needs umoci, crun, busybox-static, prometheus, iproute2 and binutils from Debian, a Python ($PYTHON, or python3) with pytest and
# kubernetes-validate, and root, which it asks of sudo. It runs in namespaces of its own: there the ports of the compose file are free, there
# is no network but loopback, and nothing outlives it.
set -euo pipefail
home=$(cd "$(dirname "$0")" && pwd)
run=(env "MATRIXAI_BIN=$(realpath "$1")" PYTHONDONTWRITEBYTECODE=1 unshare --net --mount --pid --fork --kill-child --mount-proc)
[ "$(id -u)" = 0 ] || run=(sudo "${run[@]}")
# Debian's crun refuses hosts with both versions of control groups, even when it is to use none.
exec "${run[@]}" sh -ec 'ip link set lo up; mount -t tmpfs none /sys/fs/cgroup; "$@"' sh \
    "$(command -v "${PYTHON:-python3}")" -m pytest --quiet -p no:cacheprovider "$home/tests" "${@:2}"
