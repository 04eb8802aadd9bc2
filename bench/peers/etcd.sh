#!/bin/sh
# Compares etcd (Debian's etcd-server) with MatrixAI on this machine, using three members each, synced writes and one load generator.
# The last line of output is a JSON object. Arguments are passed to the benchmark (see `--help`).
set -eu
cd "$(dirname "$0")/../.."
if ! command -v etcd >/dev/null; then
    apt-get update >&2
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends etcd-server >&2
    # Stop the member that Debian's package starts, because the benchmark starts its own three.
    systemctl disable --now etcd >&2 2>/dev/null || true
fi
etcd --version >&2
# Building one package alone would select other features, and compile its dependencies a second time.
cargo build --release --quiet --locked --workspace --bins
target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
exec "$target/release/etcd" "$@"
