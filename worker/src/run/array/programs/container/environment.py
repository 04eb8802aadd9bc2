"""Builds a Python environment. Run as `python3 -c THIS DIRECTORY REQUIREMENTS` in the job's working directory.

If REQUIREMENTS is empty, uv installs the project in pyproject.toml. DIRECTORY receives `venv`, and
`resolved.txt` with the installed versions.
"""

import os
import shutil
import subprocess
import sys
from importlib.util import find_spec

VERSIONS = """
import importlib.metadata, sys
print(sys.version)
for package in sorted(importlib.metadata.distributions(), key=lambda package: package.metadata["Name"] or ""):
    print(package.metadata["Name"], package.version, package.read_text("direct_url.json") or "")
"""


def run(*command: str) -> None:
    """Runs a command with all its output on standard error, and aborts the build if it fails."""
    if subprocess.run(command, stdout=sys.stderr, check=False).returncode:
        sys.exit(1)


def with_pip(venv: str, *wanted: str) -> None:
    """Installs packages into a new virtual environment, which also sees the image's packages."""
    python = venv + "/bin/python"
    shared = [] if "MATRIXAI_SYSTEM" in os.environ else ["--system-site-packages"]
    if find_spec("ensurepip"):
        run(sys.executable, "-m", "venv", *shared, venv)
        run(python, "-m", "pip", "install", *wanted)
    elif find_spec("pip"):
        run(sys.executable, "-m", "venv", "--without-pip", *shared, venv)
        run(sys.executable, "-m", "pip", "--python", python, "install", *wanted)
    else:
        sys.exit("this Python has neither pip nor ensurepip: name an --image such as python:3.12")


def with_uv(folder: str) -> None:
    """Installs the project as editable, its dependencies, the Python that it asks for, and uv for `uv run`."""
    if not shutil.which("uv"):
        with_pip("/tmp/uv", "uv")
    os.environ.update(UV_PROJECT_ENVIRONMENT=folder + "/venv", UV_PYTHON_INSTALL_DIR=folder + "/pythons")
    os.environ.update(UV_NO_CACHE="1", UV_LINK_MODE="copy", UV_COMPILE_BYTECODE="1", UV_NATIVE_TLS="1")
    locked = ["--frozen"] if os.path.exists("uv.lock") else []
    uv = shutil.which("uv") or "/tmp/uv/bin/uv"
    run(uv, "sync", *locked)
    shutil.copy(uv, folder + "/venv/bin/uv")


def main(folder: str, requirements: str) -> None:
    """Builds the environment and records its resolved package versions."""
    os.environ.update(PIP_NO_CACHE_DIR="1", PIP_DISABLE_PIP_VERSION_CHECK="1", PIP_PROGRESS_BAR="off")
    if requirements:
        with_pip(folder + "/venv", "-r", "./" + requirements)
    else:
        with_uv(folder)
    with open(folder + "/resolved.txt", "w", encoding="utf-8") as resolved:
        subprocess.run([folder + "/venv/bin/python", "-I", "-c", VERSIONS], stdout=resolved, check=True)


main(*sys.argv[1:])
