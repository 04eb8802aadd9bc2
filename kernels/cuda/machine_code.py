"""Reports the resources and the inner loop of every kernel in a cubin: `machine_code.py TOOLS CUBIN...`.

TOOLS is the directory of NVIDIA's `cuobjdump`. The counts are static: a loop's instructions count once each, including those in
nested loops and on both sides of its branches. The mock driver counts what is executed."""

import pathlib
import re
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass

HEADER = ("| for | kernel | registers | spilled bytes | shared bytes | resident warps | instructions per multiply-add | inner loop |\n"
          "|---|---|---|---|---|---|---|---|")
KINDS = ["IMMA", "IDP", "FFMA", "FMUL", "FADD", "I2F", "LDG", "LDS", "STS", "BAR", "MOV"]
# The multiply-adds of one thread in each integer instruction, by the start of its name.
INTEGER_PRODUCTS = {"IMMA.16832": 128, "IMMA.16816": 64, "IMMA.8816": 32, "IDP.4A": 4, "IDP.2A": 2}
WARP_THREADS, REGISTERS, REGISTER_UNIT, SCHEDULERS = 32, 65_536, 256, 4


@dataclass(frozen=True)
class Multiprocessor:
    """The limits of an architecture, from the CUDA Programming Guide's table of compute capabilities."""

    warps: int
    blocks: int
    shared_kib: int
    # The shared memory that the system takes for each block.
    reserved_bytes: int = 1024


MULTIPROCESSORS = {
    75: Multiprocessor(32, 16, 64, 0), 80: Multiprocessor(64, 32, 164), 86: Multiprocessor(48, 16, 100), 89: Multiprocessor(48, 24, 100),
    90: Multiprocessor(64, 32, 228), 100: Multiprocessor(64, 32, 228), 120: Multiprocessor(48, 24, 100),
}


@dataclass(frozen=True)
class Kernel:
    name: str
    architecture: int
    registers: int
    shared_bytes: int
    # The names of the inner loop's instructions.
    loop: list[str]

    def resident_warps(self, threads: int) -> int:
        """Returns the warps that fit on a multiprocessor in blocks of this size. Dynamic shared memory is not known here."""
        limits, warps = MULTIPROCESSORS[self.architecture], -(-threads // WARP_THREADS)
        warp_registers = -(-self.registers * WARP_THREADS // REGISTER_UNIT) * REGISTER_UNIT
        by_registers = REGISTERS // SCHEDULERS // warp_registers * SCHEDULERS // warps
        by_shared = limits.shared_kib * 1024 // max(-(-(self.shared_bytes + limits.reserved_bytes) // 256) * 256, 1)
        return warps * min(limits.blocks, limits.warps // warps, by_registers, by_shared)

    def row(self, spilled_bytes: int | None = None, threads: int | None = None) -> str:
        """Returns a row under HEADER. The cubin says neither what was spilled nor how large the blocks are."""
        kinds = Counter(kind for name in self.loop for kind in KINDS if name.startswith(kind))
        products = multiply_adds(self.loop)
        loop = " ".join(f"{kind} {kinds[kind]}" for kind in KINDS if kinds[kind]) + f" all {len(self.loop)}" if products else None
        cells = [f"sm_{self.architecture}", self.name, self.registers, spilled_bytes, self.shared_bytes,
                 self.resident_warps(threads) if threads else None, f"{len(self.loop) / products:.2f}" if products else None, loop]
        return "| " + " | ".join("" if cell is None else str(cell) for cell in cells) + " |"


def run(*command: object) -> str:
    done = subprocess.run([str(part) for part in command], check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return done.stdout + done.stderr


def multiply_adds(names: list[str]) -> int:
    """Counts a thread's multiply-adds. Beside integer products, the float instructions only apply scales."""
    integer = sum(count for name in names for start, count in INTEGER_PRODUCTS.items() if name.startswith(start))
    return integer or sum(name.startswith(("FFMA", "FMUL")) for name in names)


def inner_loop(listing: str) -> list[str]:
    """Returns the instructions of the loop that has the most multiply-adds, or of the shortest of several such loops."""
    code = [(int(at, 16), re.sub(r"^@!?U?P\w+ +", "", text)) for at, text in re.findall(r"/\*([0-9a-f]{4,})\*/\s+([^;]+);", listing)]
    jumps = [(int(jump[1], 16), at) for at, text in code if (jump := re.match(r"BRA.* (0x[0-9a-f]+)", text))]
    # Divergent warps return from slow paths behind the kernel's end, and those jumps are not loops.
    last_exit = max((at for at, text in code if text.startswith("EXIT")), default=0)
    loops = [[text.split()[0] for at, text in code if start <= at <= end] for start, end in jumps if start < end and (end < last_exit or end - start < 4096)]
    return max(loops, key=lambda loop: (multiply_adds(loop), -len(loop)), default=[])


def kernels(tools: pathlib.Path, cubin: pathlib.Path) -> list[Kernel]:
    head, *functions = run(tools / "cuobjdump", "-sass", cubin).split("Function : ")
    architecture = int(re.findall(r"sm_(\d+)", head)[0])
    loops = {function.split()[0]: inner_loop(function) for function in functions}
    usage = re.findall(r"Function (\S+):\s+REG:(\d+) .*?SHARED:(\d+)", run(tools / "cuobjdump", "-res-usage", cubin))
    # From Hopper on, the cubin's size includes the part that the system takes.
    included = MULTIPROCESSORS[architecture].reserved_bytes if architecture >= 90 else 0
    return [Kernel(name, architecture, int(registers), max(int(shared) - included, 0), loops[name]) for name, registers, shared in sorted(usage)]


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    print(HEADER)
    for path in sys.argv[2:]:
        print("\n".join(kernel.row() for kernel in kernels(pathlib.Path(sys.argv[1]), pathlib.Path(path))))
