#!/usr/bin/env bash
# Installs a package into a fresh Debian, runs `matrixai up` there, and then boots that Debian to test the services:
#     deploy/try.sh PACKAGE.deb [FOLDER]
#
# An existing Debian in FOLDER is reused. Without FOLDER, a temporary one is created and removed. It needs root, debootstrap, iproute2,
# e2fsprogs and qemu-system-x86. That Debian has only a loopback network, and no process is left running afterwards.
set -euo pipefail
home=$(cd "$(dirname "$0")" && pwd)
package=$(realpath "$1")
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
root=$(realpath -m "${2:-$work/debian}")
# With apparmor, as on an ordinary installation: its profile restricts what pasta may open.
if [ ! -e "$root/etc/debian_version" ]; then
    debootstrap --variant=minbase --include=ca-certificates,systemd,udev,linux-image-cloud-amd64,apparmor,crun,passt,nftables,iproute2,busybox-static bookworm "$root"
fi
cp "$package" "$root/root/matrixai.deb"
cp "$home/package/services.sh" "$root/root/"

echo "== the package and its main job"
export root
# Bind-mount the directory onto itself, so that it is the root mount inside the chroot.
unshare --mount --net --pid --fork bash -euc 'ip link set lo up; mount --bind "$root" "$root"; exec chroot "$root" bash -euc "
    mount -t proc proc /proc
    dpkg --install --force-confnew /root/matrixai.deb
    systemd-analyze verify --man=no /usr/lib/systemd/system/matrixai-{coordinator,worker,gateway,portal,sender}.service
    matrixai up --exit"'

echo "== the services"
cat > "$root/etc/systemd/system/try.service" <<'END'
[Unit]
Wants=apparmor.service
After=apparmor.service
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
Type=oneshot
ExecStartPre=grep -q 'pas[st][ta] (enforce)' /sys/kernel/security/apparmor/profiles
ExecStart=bash /root/services.sh
StandardOutput=tty
END
mkfs.ext4 -q -d "$root" "$work/disk" 4G
# The emulated run takes about four minutes on two slow cores, and this deadline only ends one that hangs.
timeout 900 qemu-system-x86_64 -accel tcg -cpu max -smp 2 -m 3G -nographic -no-reboot -nic none \
    -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" -kernel "$root/vmlinuz" -initrd "$root/initrd.img" \
    -append "root=/dev/vda rw init=/lib/systemd/systemd console=ttyS0 quiet panic=-1 systemd.unit=try.service" < /dev/null | tee "$work/console"
grep -q 'the services work' "$work/console"
