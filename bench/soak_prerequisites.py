"""Finds out what this machine lacks for soak.py, before anything is started."""

import importlib.util
import os
import shutil
import sys
from glob import glob
from pathlib import Path

# The workers get a copy of the system's interpreter, and an executor needs the same minor version on both sides.
PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
FAKETIME = "/usr/lib/*/faketime/libfaketimeMT.so.1"
PROGRAMS = ["busybox", "clang", "crun", "docker", "nft", "nsenter", "prometheus", "strip", "tc"]
WINDOWS_PROGRAMS = ["wine", "wineboot", "wineserver", "x86_64-w64-mingw32-gcc"]


def missing(binary: Path, lying_coordinator: Path, has_windows: bool) -> list[str]:
    """Returns a sentence for each prerequisite that is not met."""
    programs = [*PROGRAMS, *(WINDOWS_PROGRAMS if has_windows else [])]
    prerequisites = {
        "The script must run as root.": os.geteuid() == 0,
        f"The program {binary} does not exist.": binary.is_file(),
        f"The program {lying_coordinator} does not exist. `cargo build --example lying_coordinator` builds it.": lying_coordinator.is_file(),
        "The library libfaketime is not installed.": glob(FAKETIME),
        f"{sys.executable} lacks the package matrixai. `pip install ./sdk/python` installs it.": importlib.util.find_spec("matrixai"),
        f"/usr/bin/{PYTHON} does not exist. Run the script with the minor version of the system's Python.": Path("/usr/bin", PYTHON).is_file(),
        **{f"The program {name} is not in PATH.": shutil.which(name) for name in programs},
    }
    return [sentence for sentence, is_met in prerequisites.items() if not is_met]
