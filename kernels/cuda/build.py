"""Compiles every kernel to PTX for Turing and for Ampere or later, and reports on the machine code. build.sh runs this script.

The first line of each PTX file holds the hash of its sources (the .cu file and the headers that it includes, depth first).
A test compares that hash, so stale PTX is detected without a compiler. Arguments after the compiler's directory select the
modules to compile, and CUDA_ARCHITECTURES, a list such as "75 86", restricts the report."""

import hashlib
import os
import pathlib
import re
import subprocess
import sys
import tempfile
from collections import Counter

HERE = pathlib.Path(__file__).parent
PTX = HERE.parent / "ptx"
# This is the PTX version of CUDA 11.0, which every driver since 2020 supports. ptxas rejects newer instructions.
PTX_VERSION = "7.0"
# Maps each PTX target to the architectures that a driver would compile it for.
TARGETS = {75: [75], 80: [80, 86, 89, 90]}
# These modules use no instruction that Turing lacks, so one file serves every architecture.
PORTABLE = ["exact", "layers"]
PORTABLE_TARGETS = {75: [75, 80, 86, 89, 90]}
INNER = ["IMMA", "IDP", "FFMA", "FMUL", "FADD", "LDG", "LDS", "MOV"]


def run(*command: object) -> str:
    done = subprocess.run([str(part) for part in command], check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return done.stdout + done.stderr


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


def weight(found: Counter[str]) -> float:
    """Returns the fraction of a loop's instructions that are arithmetic."""
    return sum(found[kind] for kind in INNER[:5]) / max(found["all"], 1)


def inner_loop(machine_code: str) -> str:
    """Counts, by kind, the instructions of the loop with the highest share of arithmetic."""
    code = [(int(at, 16), text) for at, text in re.findall(r"/\*([0-9a-f]{4,})\*/\s+([^;]+);", machine_code)]
    best: Counter[str] = Counter()
    for end, text in code:
        jump = re.search(r"BRA.* (0x[0-9a-f]+)", text)
        if not jump or int(jump[1], 16) >= end:
            continue
        names = [re.sub(r"^@!?U?P\w+ +", "", other).split()[0] for at, other in code if int(jump[1], 16) <= at <= end]
        kinds = Counter(kind for name in names for kind in INNER if kind in name.split(".")[0])
        kinds["all"] = len(names)
        if weight(kinds) > weight(best):
            best = kinds
    return " ".join(f"{kind} {count}" for kind, count in best.items())


def report(tools: pathlib.Path, ptx: pathlib.Path, architecture: int, folder: str) -> bool:
    cubin = pathlib.Path(folder) / "code.cubin"
    assembler_log = run(tools / "ptxas", "-v", f"-arch=sm_{architecture}", ptx, "-o", cubin)
    code = re.split(r"Function : ", run(tools / "cuobjdump", "-sass", cubin))[1:]
    loops = {part.split()[0]: inner_loop(part) for part in code}
    spilled = False
    for part in re.split(r"Compiling entry function '", assembler_log)[1:]:
        name = part.split("'")[0]
        [registers] = re.findall(r"Used (\d+) registers", part)[:1]
        spills = [int(count) for count in re.findall(r"(\d+) bytes spill", part)]
        spilled |= any(spills)
        print(f"| sm_{architecture} | {name} | {registers} | {sum(spills)} | {loops.get(name, '')} |")
    return spilled


def main() -> None:
    tools = pathlib.Path(sys.argv[1])
    print("| for | kernel | registers | spilled bytes | inner loop |\n|---|---|---|---|---|")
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
