#!/usr/bin/env bash
# deploy/try.sh runs this as root in a booted Debian with the package. It starts the services as the manual describes, and runs programs under their limits.
set -euo pipefail
trap 'echo "failed in line $LINENO"; journalctl --no-pager -n 40 -u matrixai-coordinator -u matrixai-worker -u matrixai-gateway -u matrixai-portal' ERR
export HOME=/root
cd /root

# Retries a command until it succeeds.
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

echo "The system has only cgroup v2."
test "$(stat --file-system --format %T /sys/fs/cgroup)" = cgroup2fs

echo "A program runs in a cgroup below the service's, and sees only its own processes."
matrixai run -- cat /proc/self/cgroup | grep matrixai-worker.service/
matrixai run -- sh -c '! grep -qs systemd /proc/[0-9]*/comm'

echo "A program that exceeds its memory limit is killed without affecting the worker."
worker=$(systemctl show --value -p MainPID matrixai-worker)
if matrixai run --memory 32MiB -- sh -c 'head -c 300M /dev/zero | tail' > /dev/null; then false; fi
test "$(systemctl show --value -p MainPID matrixai-worker)" = "$worker"

echo "A container runs within its limits, including with a network, which has no uplink here."
mkdir -p image/bin && cp /bin/busybox image/bin && tar -C image -cf image/layer.tar bin
echo '{"architecture":"amd64","os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:'"$(sha256sum image/layer.tar | cut -c-64)"'"]}}' > image/config.json
echo '[{"Config":"config.json","Layers":["layer.tar"]}]' > image/manifest.json
tar -C image -cf image.tar manifest.json config.json layer.tar
boxed() { matrixai run --image image.tar --no-folder "${@:2}" -- /bin/busybox sh -c "$1"; }
ip link add nowhere up type dummy && ip address add 192.0.2.2/24 dev nowhere && ip route add default via 192.0.2.1
test "$(boxed 'hostname; ls /sys/class/net | wc -l' --internet | xargs)" = "job 2"
test "$(boxed 'dd if=/dev/zero of=/dev/null bs=300M count=1' --memory 32MiB 2>&1 | grep -c 'more memory')" = 1
test "$(boxed 'cat /sys/fs/cgroup/memory.max' --memory 32MiB)" = $(((32 + 64) << 20))
boxed 'grep -w cpu /sys/fs/cgroup/cgroup.controllers && grep ^[0-9] /sys/fs/cgroup/cpu.max'
boxed 'sleep 8' --detach
until_it_holds grep -rqx --include pids.max 4096 /sys/fs/cgroup/system.slice/matrixai-worker.service

echo "The gateway serves a model on its host and one on the worker, which root has added."
install -o matrixai-gateway -m 600 account.key /etc/matrixai/gateway.key
printf 'MATRIXAI_CLUSTER=127.0.0.1:7600\nMATRIXAI_KEY=/etc/matrixai/gateway.key\n' >> /etc/matrixai/gateway.env
systemctl enable --now matrixai-gateway
matrixai train --here --data example:stories --layers 1 --width 32 --heads 2 --inner 64 --steps 1 --out /srv/model
chmod -R a+rX /srv/model
export MATRIXAI_GATEWAY_DATA=/var/lib/matrixai/gateway
matrixai gateway add --here --model /srv/model --name local
matrixai gateway add --own-machines --model /srv/model --name remote --yes
key=$(matrixai gateway key add test)
answers() {
    busybox wget -qO- --header "Authorization: Bearer $key" --header 'Content-Type: application/json' \
        --post-data '{"model": "'"$1"'", "prompt": "a"}' http://127.0.0.1:7650/v1/completions | grep -q choices
}
answers local
answers remote

echo "The portal starts with the package's settings, and reaches the cluster."
systemctl enable --now matrixai-portal
is_healthy() { busybox wget -qO- http://127.0.0.1:7660/health | grep -qx ok; }
until_it_holds is_healthy

echo "The transaction sender creates its wallet, reaches the cluster, and refuses a network that is not backed."
systemctl start matrixai-sender
test "$(stat --format %a /var/lib/matrixai/sender/sender.wallet)" = 600
until_it_holds journalctl --quiet -u matrixai-sender --grep 'no token backs'
systemctl stop matrixai-sender

echo "All services restart after kill -9, and stop on request."
systemctl kill --kill-whom=main --signal=KILL matrixai-coordinator matrixai-worker matrixai-gateway matrixai-portal
until_it_holds matrixai cluster status
test "$(matrixai run -- echo back)" = back
until_it_holds answers remote
until_it_holds is_healthy
systemctl stop matrixai-gateway matrixai-portal
systemctl stop matrixai-worker matrixai-coordinator
test "$(systemctl show --value -p Result matrixai-gateway matrixai-portal matrixai-worker matrixai-coordinator | grep -c success)" = 4
echo "the services work"
