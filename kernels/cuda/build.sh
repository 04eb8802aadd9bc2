#!/usr/bin/env bash
# Generates kernels/ptx from kernels/cuda, and reports the registers, spills and inner loops on every architecture. It needs
# Python 3 with pip and a C++ compiler, but no GPU. The CUDA compiler is installed from PyPI (230 MB, kept in CUDA_VENV, by
# default target/cuda). Run this script after every change to a kernel, and commit both the source and the PTX.
set -euo pipefail
cd "$(dirname "$0")"
venv=${CUDA_VENV:-$(pwd)/../../target/cuda}
if [ ! -x "$venv/bin/python" ]; then
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet nvidia-cuda-nvcc==13.5.79.post1 nvidia-{cuda-crt,nvvm}==13.5.79 nvidia-cuda-{runtime,cuobjdump,nvdisasm}==13.5.76
fi
exec "$venv/bin/python" build.py "$(dirname "$(find "$venv" -path '*/bin/nvcc')")" "$@"
