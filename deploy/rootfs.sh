#!/usr/bin/env bash
# Fills a directory with the files of the container image: a built binary and the libraries that ldd lists. Usage: deploy/rootfs.sh PROGRAM ROOT
set -euo pipefail
program=$1 root=$2
umask 022
install -D -m 755 "$program" "$root/usr/bin/matrixai"
needs=$(ldd "$program")
if grep 'not found' <<< "$needs" >&2; then exit 1; fi
# Copy the libraries to the paths where the loader searches for them, replacing symbolic links with files.
grep -o '/[^ ]*' <<< "$needs" | while read -r library; do install -D -m 755 "$library" "$root$library"; done
install -d -m 1777 "$root/tmp"
