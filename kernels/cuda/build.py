"""Compiles every kernel to PTX for Turing and for Ampere or later, and reports on the machine code. build.sh runs this script.

The first line of each PTX file holds the hash of its sources (the .cu file and the headers that it includes, depth first).
A test compares that hash, so stale PTX is detected without a compiler. Arguments after the compiler's directory select the
modules to compile, and CUDA_ARCHITECTURES, a list such as "75 86", restricts the report."""

import hashlib
import os
import pathlib
import re
import sys
import tempfile

from machine_code import HEADER, kernels, run

HERE = pathlib.Path(__file__).parent
PTX = HERE.parent / "ptx"
# This is the PTX version of CUDA 11.0, which every driver since 2020 supports. ptxas rejects newer instructions.
PTX_VERSION = "7.0"
# Maps each PTX target to the architectures that a driver would compile it for.
TARGETS = {75: [75], 80: [80, 86, 89, 90, 100, 120]}
# These modules use no instruction that Turing lacks, so one file serves every architecture.
PORTABLE = ["exact", "layers"]
PORTABLE_TARGETS = {75: [75, 80, 86, 89, 90, 100, 120]}


def with_headers(source: pathlib.Path) -> bytes:
    """Returns a file's text, followed by that of each header that it includes."""
    text = source.read_bytes()
    return text + b"".join(with_headers(source.parent / name.decode()) for name in re.findall(rb'(?m)^#include "(.*\.cuh)"', text))


def source_hash(source: pathlib.Path) -> str:
    return hashlib.sha256(with_headers(source)).hexdigest()


def compile_ptx(nvcc: pathlib.Path, source: pathlib.Path, target: int) -> pathlib.Path:
    out = PTX / f"{source.stem}.sm_{target}.ptx"
    run(nvcc, "-ptx", "-std=c++17", "-O3", f"-arch=compute_{target}", source, "-o", out)
    # The pragma is only a hint, which the old version of PTX lacks.
    lines = [line for line in out.read_text().splitlines() if line and not line.startswith("//") and "used_bytes_mask" not in line]
    text = re.sub(r"(?m)^\.version .*", f".version {PTX_VERSION}", "\n".join(lines))
    out.write_text(f"// source {source_hash(source)}\n{text}\n")
    return out


def report(tools: pathlib.Path, ptx: pathlib.Path, architecture: int, folder: str) -> bool:
    """Assembles a module, prints a row for each kernel, and returns whether any spills registers."""
    cubin = pathlib.Path(folder) / "code.cubin"
    log = run(tools / "ptxas", "-v", f"-arch=sm_{architecture}", ptx, "-o", cubin)
    parts = log.split("Compiling entry function '")[1:]
    spills = {part.split("'")[0]: sum(map(int, re.findall(r"(\d+) bytes spill", part))) for part in parts}
    threads = dict(re.findall(r"\.entry (\w+)\([^{]*?\.maxntid (\d+)", ptx.read_text()))
    for kernel in kernels(tools, cubin):
        print(kernel.row(spills[kernel.name], int(threads.get(kernel.name, 0))), flush=True)
    return any(spills.values())


def main() -> None:
    tools = pathlib.Path(sys.argv[1])
    print(HEADER)
    spilled = False
    with tempfile.TemporaryDirectory() as folder:
        for source in sorted(HERE.glob("*.cu")):
            if sys.argv[2:] and source.stem not in sys.argv[2:]:
                continue
            for target, architectures in (PORTABLE_TARGETS if source.stem in PORTABLE else TARGETS).items():
                ptx = compile_ptx(tools / "nvcc", source, target)
                for architecture in architectures:
                    if str(architecture) in os.environ.get("CUDA_ARCHITECTURES", str(architecture)).split():
                        spilled |= report(tools, ptx, architecture, folder)
    sys.exit("registers are spilled" if spilled else 0)


main()
