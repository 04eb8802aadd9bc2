#!/usr/bin/env bash
# Builds a container image that holds only a built binary and the libraries that ldd lists. Usage: deploy/image.sh [PROGRAM [ARCHIVE]]
#
# The result is an OCI archive (target/package/matrixai-image.tar) with the image localhost/matrixai:latest. The build is reproducible for
# the same binary, libraries and commit. It needs umoci, but neither root nor a container engine.
set -euo pipefail
home=$(cd "$(dirname "$0")" && pwd)
program=$(realpath "${1:-$home/../target/release/matrixai}")
archive=$(realpath -m "${2:-$home/../target/package/matrixai-image.tar}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
export LC_ALL=C SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$home" log -1 --format=%ct)}
user=65532

root=$work/root
"$home/rootfs.sh" "$program" "$root"
mkdir -p "$work/own/data"

pack() { tar --sort=name --numeric-owner --owner="$1" --group="$1" --mtime="@$SOURCE_DATE_EPOCH" "${@:2}"; }
pack 0 --create --file "$work/layer.tar" --directory "$root" .
# A new volume inherits the owner of the directory on which it is mounted.
pack $user --append --file "$work/layer.tar" --directory "$work/own" ./data

image=(--image "$work/layout:localhost/matrixai:latest")
created=$(date --utc --date "@$SOURCE_DATE_EPOCH" +%FT%TZ)
umoci init --layout "$work/layout"
umoci new "${image[@]}"
umoci raw add-layer "${image[@]}" --history.created "$created" --history.created_by deploy/image.sh "$work/layer.tar"
umoci config "${image[@]}" --no-history --created "$created" \
    --config.entrypoint /usr/bin/matrixai --config.cmd --help --config.user $user:$user --config.workingdir /data \
    --config.env PATH=/usr/bin --config.env HOME=/data \
    --config.label org.opencontainers.image.title=MatrixAI --config.label org.opencontainers.image.licenses=Apache-2.0 \
    --config.label "org.opencontainers.image.version=$("$program" --version | cut -d ' ' -f 2)"
umoci gc --layout "$work/layout"
mkdir -p "$(dirname "$archive")"
pack 0 --create --mode=a+rX --file "$archive" --directory "$work/layout" oci-layout index.json blobs
echo "$archive"
