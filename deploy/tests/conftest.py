"""Fixtures: the container image, built once with the script that users run."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from engine import Engine


@pytest.fixture(scope="session")
def engine() -> Iterator[Engine]:
    assert os.getppid() == 1 or os.getpid() == 1, "deploy/check.sh runs these, in namespaces of their own"
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        program, archive = folder / "matrixai", folder / "image.tar"
        # Symbols make up half of a test build, and would take seconds to compress.
        subprocess.run(["strip", "-o", program, os.environ["MATRIXAI_BIN"]], check=True)
        script = Path(__file__).parents[1] / "image.sh"
        subprocess.run([script, program, archive], env={**os.environ, "SOURCE_DATE_EPOCH": "1"}, check=True)
        made = Engine(folder, archive)
        subprocess.run(["mount", "--bind", made.hosts, "/etc/hosts"], check=True)
        yield made
        made.stop()
