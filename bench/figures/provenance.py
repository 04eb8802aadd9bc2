"""Identifies the code and the processor of a measurement, and finds the code that has changed since."""

import os
import platform
import re
import subprocess
from pathlib import Path

from .model import Benchmark, FigureError
from .results import DIRECTORY, Cpu

# A virtual CPU's model name often omits its generation, so the generation is derived from the vendor, the family and the model number.
GENERATIONS = [
    ("AuthenticAMD", 25, [*range(0x10), *range(0x20, 0x60)], "Zen 3"),
    ("AuthenticAMD", 25, [*range(0x10, 0x20), *range(0x60, 0xB0)], "Zen 4"),
    ("AuthenticAMD", 26, [*range(0x80)], "Zen 5"),
    ("GenuineIntel", 6, [85], "Skylake"),
]
TESTS = re.compile(r"(^|/)tests(/|\.rs$)")


def cpuinfo() -> str:
    file = Path("/proc/cpuinfo")
    return file.read_text() if file.exists() else ""


def has_vnni(info: str) -> bool:
    return bool(re.search(r"\bavx(512)?_vnni\b", info))


def cpu(info: str) -> Cpu:
    """Describes the first processor in the text of /proc/cpuinfo."""
    fields = dict(re.findall(r"(?m)^(.+?)[ \t]*: (.*)$", info.split("\n\n")[0]))
    model = fields.get("model name", platform.machine())
    name = model
    for vendor, family, numbers, generation in GENERATIONS:
        if (fields.get("vendor_id"), fields.get("cpu family")) == (vendor, str(family)) and int(fields["model"]) in numbers:
            name = generation
    # Cascade Lake shares its model number with Skylake, but has VNNI.
    if name == "Skylake" and has_vnni(info):
        name = "Cascade Lake"
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return {"name": name, "model": model, "cores": cores}


def git(root: Path, *arguments: str) -> list[str]:
    done = subprocess.run(["git", "-C", str(root), *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise FigureError(f"`git {' '.join(arguments)}` failed: {done.stderr.strip()}")
    return done.stdout.splitlines()


def head(root: Path) -> str:
    return git(root, "rev-parse", "HEAD")[0][:8]


def is_code(path: str) -> bool:
    return not path.endswith(".md") and not path.startswith(f"{DIRECTORY}/")


def uncommitted(root: Path, commit: str) -> list[str]:
    """Returns the files in which the tree differs from a commit. Documents and results do not count, because recording changes them."""
    paths = git(root, "diff", "--name-only", commit, "--") + git(root, "ls-files", "--others", "--exclude-standard")
    return [path for path in paths if is_code(path)]


def changed_since(root: Path, commit: str) -> list[str]:
    """Returns the files that have changed since a commit, except those that have only been moved."""
    return git(root, "diff", "--name-only", "--find-renames=100%", "--diff-filter=r", commit, "--")


def sources(root: Path, benchmark: Benchmark) -> list[str]:
    """Returns the paths on which a benchmark's figures depend, including the programs that its command names."""
    words = benchmark.command.split()
    programs = [*(word for word in words if word.startswith("bench/")), *(f"bench/src/bin/{word}.rs" for word in words[:1])]
    return [*benchmark.code, *(program for program in programs if (root / program).is_file())]


def changed_code(root: Path, benchmark: Benchmark, commit: str) -> list[str]:
    """Returns the benchmark's sources that have changed since a commit. Tests count only if `code` names them, or is the whole repository."""
    changed = [path for path in changed_since(root, commit.partition("..")[0]) if is_code(path)]

    def belongs(path: str, source: str) -> bool:
        return source in (".", path) or (path.startswith(f"{source}/") and not TESTS.search(path.removeprefix(source)))

    return [source for source in sources(root, benchmark) if any(belongs(path, source) for path in changed)]
