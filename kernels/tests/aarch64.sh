#!/usr/bin/env bash
# Runs the tests of the kernels and of language models, including the NEON code, under QEMU: kernels/tests/aarch64.sh [TEST_FILTER]
# Needs Debian's gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user-static, and `rustup target add aarch64-unknown-linux-gnu`.
set -euo pipefail
cd "$(dirname "$0")/../.."
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
# The CPU model `max` has the dot product extension, which the default model may lack.
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER="qemu-aarch64-static -cpu max -L /usr/aarch64-linux-gnu"
cargo test --locked -p matrixai-kernels -p matrixai-language -p matrixai-inference --target aarch64-unknown-linux-gnu --lib --test oracle --test inference -- --skip cuda_ "$@"
