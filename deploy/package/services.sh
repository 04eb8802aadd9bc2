#!/usr/bin/env bash
# What deploy/try.sh runs as root in a booted Debian with the package: both services as the manual starts them, and a program under their limits.
set -euo pipefail
trap 'echo "failed in line $LINENO"; journalctl --no-pager -n 40 -u matrixai-coordinator -u matrixai-worker' ERR
export HOME=/root
cd /root

# Looks again until a command succeeds.
until_it_holds() {
    for _ in $(seq 120); do
        if "$@" > /dev/null 2>&1; then return; fi
        sleep 1
    done
    "$@"
}

systemctl enable --now matrixai-coordinator
until_it_holds test -e /var/lib/matrixai/coordinator/founding.key
until_it_holds matrixai cluster init --test --no-measuring --founding-key /var/lib/matrixai/coordinator/founding.key
install -m 600 account.key /etc/matrixai/owner.key
sed -i 's/^#owner_key/owner_key/; s/^programs = .*/programs = "owner"/' /etc/matrixai/worker.toml
systemctl enable --now matrixai-worker

echo "A program runs in a control group below the service's, and sees no process of others."
matrixai run -- cat /proc/self/cgroup | grep matrixai-worker.service/
matrixai run -- sh -c '! grep -qs systemd /proc/[0-9]*/comm'

echo "One that takes too much memory ends alone."
worker=$(systemctl show --value -p MainPID matrixai-worker)
if matrixai run --memory 32MiB -- sh -c 'head -c 300M /dev/zero | tail' > /dev/null; then false; fi
test "$(systemctl show --value -p MainPID matrixai-worker)" = "$worker"

echo "Both come back after kill -9, and stop when they are told to."
systemctl kill --kill-whom=main --signal=KILL matrixai-coordinator matrixai-worker
until_it_holds matrixai cluster status
test "$(matrixai run -- echo back)" = back
systemctl stop matrixai-worker matrixai-coordinator
test "$(systemctl show --value -p Result matrixai-worker matrixai-coordinator | grep -c success)" = 2
echo "the services work"
