#!/usr/bin/env python3
"""Builds a wheel that contains both the Python package and the `matrixai` program.

The program is stored as a script of the wheel, so pip installs it into the environment's `bin` or `Scripts` directory.
It may be built for another platform than this one. The build needs Python 3.11 and binutils, but no network. It is
reproducible for the same binary and `SOURCE_DATE_EPOCH`.

The format is specified in PEP 427, and the `manylinux` platform tags in PEP 600.
"""

import argparse
import base64
import hashlib
import os
import re
import stat
import subprocess
import sys
import time
import tomllib
import zipfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = ROOT / "sdk" / "python"
# The architecture in a platform tag, by the name that `readelf` prints.
ARCHITECTURES = {"Advanced Micro Devices X86-64": "x86_64", "AArch64": "aarch64"}
# The shared libraries that a `manylinux` wheel may expect on every system.
SYSTEM_LIBRARIES = re.compile(r"lib(c|m|dl|rt|pthread|util|gcc_s)\.so\.\d+|ld-linux-[\w-]+\.so\.\d+")
# The libraries of MinGW's and Microsoft's compilers, which Windows lacks.
COMPILER_LIBRARIES = re.compile(r"(lib|vcruntime|msvcp).*", re.IGNORECASE)
# The oldest glibc 2.x that Rust supports.
GLIBC_MINOR_MIN = 17
# A ZIP archive cannot store a time before 1980.
ZIP_EPOCH = 315_532_800


def output_of(*command: str | Path) -> str:
    return subprocess.run(command, env={**os.environ, "LC_ALL": "C"}, capture_output=True, text=True, check=True).stdout


def windows_tag(program: Path) -> str:
    headers = output_of("x86_64-w64-mingw32-objdump", "--private-headers", program)
    if "pei-x86-64" not in headers:
        sys.exit("cannot build a wheel for Windows on another architecture than x86-64")
    if missing := [name for name in re.findall(r"DLL Name: (.*)", headers) if COMPILER_LIBRARIES.fullmatch(name)]:
        sys.exit(f"the program needs libraries that Windows lacks: {', '.join(missing)}")
    return "win_amd64"


def platform_tag(program: Path) -> str:
    """Returns the tag of the systems that can run the program, so that pip refuses the wheel on all others."""
    if program.suffix == ".exe":
        return windows_tag(program)
    elf = output_of("readelf", "--wide", "--file-header", "--dynamic", "--version-info", program)
    machine = re.findall(r"Machine: +(.*)", elf)[0]
    if machine not in ARCHITECTURES:
        sys.exit(f"cannot build a wheel for this unsupported architecture: {machine}")
    if not all(SYSTEM_LIBRARIES.fullmatch(name) for name in re.findall(r"Shared library: \[(.*)\]", elf)):
        return f"linux_{ARCHITECTURES[machine]}"
    glibc_minor = max([GLIBC_MINOR_MIN, *map(int, re.findall(r"Name: GLIBC_2\.(\d+)", elf))])
    return f"manylinux_2_{glibc_minor}_{ARCHITECTURES[machine]}"


def core_metadata(project: dict[str, Any]) -> str:
    """Converts the `[project]` table of pyproject.toml into the wheel's METADATA file."""
    lines = [
        "Metadata-Version: 2.4",
        f"Name: {project['name']}",
        f"Version: {project['version']}",
        f"Summary: {project['description']}",
        f"License-Expression: {project['license']}",
        "License-File: LICENSE",
        f"Requires-Python: {project['requires-python']}",
        *(f"Classifier: {classifier}" for classifier in project["classifiers"]),
        *(f"Requires-Dist: {requirement}" for requirement in project["dependencies"]),
    ]
    for extra, requirements in project["optional-dependencies"].items():
        lines.append(f"Provides-Extra: {extra}")
        lines.extend(f'Requires-Dist: {requirement} ; extra == "{extra}"' for requirement in requirements)
    return "\n".join(lines) + "\n"


def entry_points(project: dict[str, Any]) -> str:
    """Converts the entry points of pyproject.toml into the wheel's entry_points.txt."""
    lines = []
    for group, entries in project["entry-points"].items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    return "\n".join(lines) + "\n"


def record_line(name: str, contents: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(contents).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(contents)}\n"


def build(program: Path, directory: Path, compression: int) -> Path:
    """Writes the wheel into the directory and returns its path."""
    project = tomllib.loads((PACKAGE / "pyproject.toml").read_text())["project"]
    platform = platform_tag(program)
    if platform.endswith(os.uname().machine):
        version = output_of(program, "--version").split()[1]
    else:
        version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    if version != project["version"]:
        sys.exit(f"the program has version {version}, but the Python package has version {project['version']}")
    stem, tag = f"{project['name']}-{version}", f"py3-none-{platform}"
    script = f"{stem}.data/scripts/matrixai{'.exe' if platform == 'win_amd64' else ''}"
    info = f"{stem}.dist-info"

    source = PACKAGE / "src"
    paths = sorted([*source.rglob("*.py"), *source.rglob("py.typed")])
    files = {path.relative_to(source).as_posix(): path.read_bytes() for path in paths}
    files[script] = program.read_bytes()
    files[f"{info}/licenses/LICENSE"] = (ROOT / "LICENSE").read_bytes()
    files[f"{info}/METADATA"] = core_metadata(project).encode()
    files[f"{info}/entry_points.txt"] = entry_points(project).encode()
    files[f"{info}/WHEEL"] = f"Wheel-Version: 1.0\nGenerator: matrixai\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()
    record = "".join(record_line(name, contents) for name, contents in files.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    modified = time.gmtime(max(ZIP_EPOCH, int(os.environ.get("SOURCE_DATE_EPOCH", "0"))))[:6]
    directory.mkdir(parents=True, exist_ok=True)
    wheel = directory / f"{stem}-{tag}.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, contents in files.items():
            entry = zipfile.ZipInfo(name, modified)
            entry.external_attr = (stat.S_IFREG | (0o755 if name == script else 0o644)) << 16
            archive.writestr(entry, contents, zipfile.ZIP_DEFLATED, compression)
    return wheel


def main() -> None:
    parser = argparse.ArgumentParser(description="Build a wheel with the Python package and the matrixai program.")
    parser.add_argument("program", type=Path, help="the matrixai binary")
    parser.add_argument("directory", type=Path, help="the directory to which the wheel is written")
    parser.add_argument("--compression", type=int, choices=range(10), default=6, help="the zlib level (default: 6)")
    args = parser.parse_args()
    print(build(args.program.resolve(), args.directory, args.compression))


if __name__ == "__main__":
    main()
