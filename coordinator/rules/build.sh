#!/usr/bin/env bash
# build.sh COMMIT NAME: compiles the state machine of a released commit to released/NAME.wasm.gz. This needs cargo and rustc with the target
# wasm32-unknown-unknown, and clang for the C dependencies. The only change to the source is that the host verifies the beacon's proofs (vrf.rs.txt, threshold.rs.txt).
set -euo pipefail
cd "$(dirname "$0")"
commit=$1 name=$2
work=$(mktemp -d)
trap 'git worktree remove --force "$work/tree"; rm -rf "$work"' EXIT
git worktree add --quiet --detach "$work/tree" "$commit"
mkdir -p "$work/tree/coordinator/rules"
cp -r Cargo.toml src "$work/tree/coordinator/rules/"
sed -i 's/^pub fn verify(/pub fn verify_here(/' "$work/tree/proto/protocol/src/vrf.rs"
cat vrf.rs.txt >> "$work/tree/proto/protocol/src/vrf.rs"
# Releases before rules version 7 have no threshold VRF.
threshold=$work/tree/proto/protocol/src/vrf/threshold.rs
if [[ -f $threshold ]]; then
    sed -i 's/^pub fn verify_encoded(/pub fn verify_encoded_here(/' "$threshold"
    cat threshold.rs.txt >> "$threshold"
fi
cd "$work/tree"
sed -i '/^members = \[/a "coordinator/rules",' Cargo.toml
export CC_wasm32_unknown_unknown=${CC_wasm32_unknown_unknown:-clang} CARGO_PROFILE_RELEASE_LTO=true CARGO_PROFILE_RELEASE_STRIP=true
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$work/target}
# The source's lints forbid the unsafe code that a WebAssembly import needs.
export RUSTFLAGS="--cap-lints warn"
# Panic messages name source files, and must not reveal the directories of the machine that built the module.
RUSTFLAGS+=" --remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo --remap-path-prefix=$work/tree=/matrixai --remap-path-prefix=$CARGO_TARGET_DIR=/target"
cargo build --release --target wasm32-unknown-unknown --package matrixai-rules
cd - > /dev/null
gzip -9 --no-name < "$CARGO_TARGET_DIR/wasm32-unknown-unknown/release/matrixai_rules.wasm" > "released/$name.wasm.gz"
ls -l "released/$name.wasm.gz"
