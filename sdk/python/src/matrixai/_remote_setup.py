"""Prepares an interpreter on a machine for the caller's functions. This file is sent with the job."""

from __future__ import annotations

import json
import os
import shutil
import site
import sys
import sysconfig
from typing import Any

# The directory of the files that are sent with the job.
HERE = os.path.dirname(os.path.abspath(__file__))
# The directories of the user's modules: those beside the script, and those used only if the machine has no copy.
MODULES = "modules"
FALLBACK_MODULES = "fallback-modules"
# This file has the platform of the caller, and the identity of each of its directories of installed packages.
PACKAGES = "packages.json"


def require_version(wanted: str) -> dict[str, Any] | None:
    """Restarts this program with the caller's minor version of Python, and returns a report if the machine lacks it.

    Bytecode from another minor version may crash the interpreter or behave differently.
    """
    version = f"{sys.version_info[0]}.{sys.version_info[1]}"
    if version == wanted:
        return None
    other = shutil.which(f"python{wanted}")
    if other and not os.getenv("MATRIXAI_HANDED_ON"):
        os.execve(other, [other, *sys.argv], {**os.environ, "MATRIXAI_HANDED_ON": "1"})
    return {"kind": "python_version", "name": version, "traceback": "", "index": None}


def is_package_directory(path: str) -> bool:
    """Whether an entry of `sys.path` holds installed packages."""
    return os.path.isabs(path) and os.path.basename(path) in ("site-packages", "dist-packages")


def identity(directory: str) -> list[Any] | None:
    """Returns what tells a directory from another at the same path, such as one that a stranger has put in /tmp.

    The device is left out, because each client of a network file system has its own number for it.
    """
    try:
        status = os.stat(directory)
    except OSError:
        return None
    return [directory, status.st_ino, status.st_uid]


def extend_path() -> None:
    """Makes the user's modules importable, and the caller's installed packages if this machine can read them."""
    with open(os.path.join(HERE, PACKAGES), encoding="utf-8") as file:
        platform, directories = json.load(file)
    shared = [entry[0] for entry in directories if platform == sysconfig.get_platform() and identity(entry[0]) == entry]
    # They precede the machine's own packages, because the caller's pickles were made with them.
    first = next((place for place, path in enumerate(sys.path) if is_package_directory(path)), len(sys.path))
    sys.path[first:first] = shared
    for directory in shared:
        site.addsitedir(directory)
    if shared:
        # A function's child interpreters, such as those of loky, need them too.
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.getenv("PYTHONPATH"), *shared]))
    # Modules that came as inputs or with the caller's folder are preferred, since their data files are beside them.
    sys.path[1:1] = [os.getcwd(), os.path.join(HERE, MODULES)]
    sys.path.append(os.path.join(HERE, FALLBACK_MODULES))
