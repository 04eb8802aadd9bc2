#!/usr/bin/env bash
# Packages a built binary with its manual, shell completions, service units and example settings. Usage: deploy/package.sh [PROGRAM [FOLDER]]
#
# It writes a Debian package, a tarball for /usr/local and a Python wheel to FOLDER (target/package). The wheel holds only the program and the
# Python package. The build is reproducible for the same binary and commit. It needs dpkg-dev and Python 3.11 or later.
set -euo pipefail
home=$(cd "$(dirname "$0")" && pwd)
program=$(realpath "${1:-$home/../target/release/matrixai}")
folder=${2:-$home/../target/package}
mkdir -p "$folder"
folder=$(realpath "$folder")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
export LC_ALL=C SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$home" log -1 --format=%ct)}

version=$("$program" --version | cut -d ' ' -f 2)
machine=$(readelf --file-header "$program" | sed -n 's/^ *Machine: *//p')
case $machine in
    *X86-64*) machine=amd64 ;;
    AArch64) machine=arm64 ;;
    *) echo "cannot build a package for this unsupported architecture: $machine" >&2; exit 1 ;;
esac

# Installs all files under a prefix, given the directories for settings and for zsh completions.
lay_out() {
    local to=$1 prefix=$2 settings=$3 zsh=$4 file name
    install -D -m 755 "$program" "$to$prefix/bin/matrixai"
    "$program" manual "$to$prefix/share/man/man1"
    gzip -9n "$to$prefix"/share/man/man1/*
    mkdir -p "$to$prefix"/share/{bash-completion/completions,fish/vendor_completions.d,"$zsh"}
    "$program" completion bash > "$to$prefix/share/bash-completion/completions/matrixai"
    "$program" completion fish > "$to$prefix/share/fish/vendor_completions.d/matrixai.fish"
    "$program" completion zsh > "$to$prefix/share/$zsh/_matrixai"
    mkdir -p "$to$prefix/lib/systemd/system" "$to$settings"
    for file in coordinator.toml worker.toml gateway.env portal.env portal.toml sender.env; do
        name=${file%.*}
        sed "s|/usr/bin/|$prefix/bin/|; s|/etc/matrixai/|$settings/|" "$home/package/matrixai-$name.service" \
            > "$to$prefix/lib/systemd/system/matrixai-$name.service"
        sed "s|/etc/matrixai/|$settings/|" "$home/package/$file" > "$to$settings/$file"
    done
    install -D -m 644 "$home/package/matrixai-gateway-gpu.conf" "$to$prefix/share/matrixai/matrixai-gateway-gpu.conf"
    install -D -m 644 "$home/package/debian/copyright" "$to$prefix/share/doc/matrixai/copyright"
}

# Derive the package's dependencies from the shared libraries, and their versions, that the binary needs.
mkdir -p "$work/source/debian"
printf 'Source: matrixai\n\nPackage: matrixai\nArchitecture: any\n' > "$work/source/debian/control"
libraries=$(cd "$work/source" && dpkg-shlibdeps -O "$program" | sed -n 's/^shlibs:Depends=//p')

deb=$work/deb
lay_out "$deb" /usr /etc/matrixai zsh/vendor-completions
mkdir "$deb/DEBIAN"
install -m 755 "$home"/package/debian/{postinst,prerm,postrm} "$deb/DEBIAN"
(cd "$deb" && find etc -type f | sort | sed 's|^|/|') > "$deb/DEBIAN/conffiles"
(cd "$deb" && find usr -type f | sort | xargs md5sum) > "$deb/DEBIAN/md5sums"
cat > "$deb/DEBIAN/control" <<END
Package: matrixai
Version: $version
Architecture: $machine
Maintainer: The authors of MatrixAI
Installed-Size: $(find "$deb" -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
Depends: $libraries, ca-certificates, passwd
Recommends: crun, passt, nftables, uidmap, python3-venv
Section: net
Priority: optional
Description: decentralised computing market and job scheduler
 Coordinators replicate a ledger, an order book and jobs. Workers join with
 their machines, and users run programs and training jobs on them.
END
find "$deb" -exec touch --no-dereference --date "@$SOURCE_DATE_EPOCH" {} +
# Compress with one thread, because the output depends on the number of threads.
DPKG_DEB_THREADS_MAX=1 dpkg-deb --root-owner-group -Zxz --build "$deb" "$folder/matrixai_${version}_$machine.deb"

name=matrixai-$version-$machine
lay_out "$work/tar" /usr/local /usr/local/etc/matrixai zsh/site-functions
mv "$work/tar/usr/local" "$work/$name"
tar --create --directory "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$name" |
    gzip -6n > "$folder/$name.tar.gz"
echo "$folder/$name.tar.gz"

python3 "$home/wheel.py" "$program" "$folder"
