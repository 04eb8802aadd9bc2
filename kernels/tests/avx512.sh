#!/usr/bin/env bash
# Runs the tests of the kernels and of language models, including the AVX-512 code, under Bochs:
# kernels/tests/avx512.sh [TEST_FILTER]
# QEMU cannot emulate AVX-512. Bochs emulates a whole PC, so every test executable boots its own
# Linux system.
# Needs an x86-64 host with Debian's bochs, bochsbios, bochs-term, vgabios, isolinux,
# syslinux-common, genisoimage and busybox-static. LINUX_IMAGE names the guest's kernel, such as
# that of linux-image-cloud-amd64; the default is /vmlinuz.
# Bochs 2.7 wrongly reports an illegal instruction for a gather whose index register is zmm16 or
# higher. The script prints the address of every trap, so check the instruction at that address.
set -euo pipefail
script=$(realpath "$0")
LINUX_IMAGE=$(realpath -e "${LINUX_IMAGE:-/vmlinuz}")
export LINUX_IMAGE

if [[ ${1:-} != --boot ]]; then
    cd "$(dirname "$script")/../.."
    exec cargo test --locked -p matrixai-kernels -p matrixai-language -p matrixai-inference \
        --config "target.x86_64-unknown-linux-gnu.runner = ['$script', '--boot']" \
        --target x86_64-unknown-linux-gnu --lib --test oracle --test inference -- --skip cuda_ "$@"
fi

# Cargo has called this script as its runner: avx512.sh --boot EXECUTABLE [ARGUMENT...]
executable=$(realpath "$2")
shift 2
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"

mkdir -p root/{bin,dev,proc,tmp} disc
cp /bin/busybox root/bin/
strip -o root/tests "$executable"
ldd "$executable" | grep -o '/[^ ]*' | xargs cp --parents --dereference --target-directory root
# Without the check of the CPU's flags, the tests could pass by falling back to AVX2. Changing the
# terminal's settings waits until the serial port has sent all output.
cat > root/init <<INIT
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t devtmpfs dev /dev
if grep -q avx512_vnni /proc/cpuinfo; then
    /tests ${*@Q}
else
    echo "Linux has not enabled AVX-512 VNNI."
    false
fi
echo "exit status: \$?"
dmesg | grep traps:
stty sane
poweroff -f
INIT
chmod +x root/init
(cd root && find . | busybox cpio -o -H newc) > disc/initrd

cp "$LINUX_IMAGE" disc/linux
cp /usr/lib/ISOLINUX/isolinux.bin /usr/lib/syslinux/modules/bios/ldlinux.c32 disc/
# `clearcpuid` hides features that the tests do not need. Linux disables all AVX state if the
# emulated CPU describes its XSAVE area inconsistently, so the guest uses only the standard format.
cat > disc/isolinux.cfg <<CONFIG
default linux initrd=initrd console=ttyS0,115200 loglevel=2 mitigations=off cryptomgr.notests \
clearcpuid=xsaves,xsavec,pku,fsrm panic=-1 reboot=triple
CONFIG
genisoimage -quiet -o disc.iso -b isolinux.bin -no-emul-boot -boot-load-size 4 -boot-info-table disc

# After a kernel panic, the triple fault ends the emulation.
cat > bochsrc <<CONFIG
cpu: model=tigerlake, ips=200000000, reset_on_triple_fault=0
memory: guest=1024, host=1024
ata0-master: type=cdrom, path=disc.iso, status=inserted
boot: cdrom
com1: enabled=1, mode=file, dev=serial
display_library: term
speaker: enabled=0
sound: driver=dummy
panic: action=fatal
CONFIG
# Debian's build starts in its debugger. Bochs reports a power-off as a failure, so the result is
# read from the serial port.
printf 'continue\nquit\n' > debugger
touch serial
TERM=vt100 bochs -f bochsrc -rc debugger < /dev/null > log 2>&1 &
tail -n +1 -f --pid $! serial
grep -q '^exit status:' serial || tail log >&2
grep -q '^exit status: 0' serial
