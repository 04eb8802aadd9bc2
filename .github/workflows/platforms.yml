# Builds and tests the client and the worker on real Windows, macOS and Arm machines, and compares their bits with those of Linux on x86-64.
# Coordinators need Linux, so the tests with a cluster are in deploy/platforms, which `.ci/platforms` runs under Wine and QEMU.
name: platforms

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  test:
    name: ${{ matrix.toolchain }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-latest, toolchain: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04-arm, toolchain: aarch64-unknown-linux-gnu }
          # Releases are built with MinGW, and `cargo install` usually builds with MSVC.
          - { runner: windows-latest, toolchain: x86_64-pc-windows-gnu }
          - { runner: windows-latest, toolchain: x86_64-pc-windows-msvc }
          - { runner: macos-latest, toolchain: aarch64-apple-darwin }
    env:
      RUSTUP_TOOLCHAIN: 1.100-${{ matrix.toolchain }}
    steps:
      # Embedded examples and known answers must keep their bytes.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Test the platform layer
        run: cargo test --locked --package matrixai-platform --package matrixai-files
      - name: Build the program
        run: cargo build --locked --package matrixai
      - name: Check the known answers
        run: target/debug/matrixai drill selftest
      - name: Train a model in each precision
        run: |
          mkdir bits
          for precision in f32 int8; do
            target/debug/matrixai train --here --data example:stories --layers 2 --width 64 --steps 20 --seed 1 \
              --precision "$precision" --out "$precision"
            cp "$precision/model.safetensors" "bits/$precision.safetensors"
          done
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.toolchain }}
          path: bits

  compare:
    name: the same bits everywhere
    needs: test
    runs-on: ubuntu-latest
    steps:
      - uses: actions/download-artifact@v5
      - run: for platform in *; do diff --recursive x86_64-unknown-linux-gnu "$platform"; done
