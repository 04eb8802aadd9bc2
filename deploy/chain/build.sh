#!/usr/bin/env bash
# Builds matrixai-local-chain and installs it in $MATRIXAI_CACHE/bin (default: ~/.cache/matrixai-ci/bin), unless it is up to date there.
# The build needs a C compiler, pkg-config and OpenSSL's headers. Any arguments go to `cargo build`.
set -euo pipefail
cd "$(dirname "$0")"
cache=${MATRIXAI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/matrixai-ci}
program=$cache/bin/matrixai-local-chain
target=$cache/chain

mkdir -p "$cache/bin" "$target"
exec {lock}> "$target/build.lock"
flock "$lock"
wanted=$(cat Cargo.toml Cargo.lock src/*.rs ../../proto/chain/contracts/token.bin | sha256sum)
[ -x "$program" ] && [ "$wanted" = "$(cat "$target/installed" 2> /dev/null)" ] && exit

echo "Building $program"
# Cargo judges this package by modification times, which say nothing about another checkout that shares the cache.
rm -rf "$target"/*/build/matrixai-local-chain
cargo build --quiet --locked --target-dir "$target" "$@"
# Renaming leaves a running chain undisturbed.
cp "$target/debug/matrixai-local-chain" "$program.new"
mv "$program.new" "$program"
echo "$wanted" > "$target/installed"
