"""The wheel installs without a network, and provides both the command and the package."""

import json
import platform
import re
import shutil
import subprocess
import sys
import venv
from importlib import metadata
from pathlib import Path

from live import DEADLINE_S, Live

BUILDER = Path(__file__).resolve().parents[3] / "deploy" / "wheel.py"
SCRIPT = """
import sys, matrixai
print(matrixai.__file__)
print(matrixai.Cluster(sys.argv[1], sys.argv[2]).submit(["true"]).wait().state)
"""


def output_of(*command: str | Path, env: dict[str, str] | None = None) -> str:
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_wheel_provides_the_command_and_the_package(live: Live, tmp_path: Path) -> None:
    # Compressing a debug build would take most of the test's time.
    wheel = Path(output_of(sys.executable, BUILDER, live.program, tmp_path, "--compression=0").strip())
    assert re.fullmatch(rf"matrixai-[\d.]+-py3-none-manylinux_2_\d+_{platform.machine()}\.whl", wheel.name)

    environment = tmp_path / "venv"
    venv.create(environment, symlinks=True)
    python, [site] = environment / "bin" / "python", environment.glob("lib/python*/site-packages")
    # The only dependency is copied from the tests' own environment, so that pip needs no index.
    dependency = metadata.distribution("cloudpickle")
    for directory in {file.parts[0] for file in dependency.files or []}:
        shutil.copytree(str(dependency.locate_file(directory)), site / directory)
    pip = ["-m", "pip", "--isolated", "--disable-pip-version-check", f"--python={python}"]
    output_of(sys.executable, *pip, "install", "--no-index", "--no-compile", wheel)

    [installed] = metadata.distributions(name="matrixai", path=[str(site)])
    assert [point.value for point in installed.entry_points.select(group="inspect_ai")] == ["matrixai.inspect_sandbox"]

    # The environment is not activated, and neither PATH nor MATRIXAI_BIN leads to a program.
    bare = {"PATH": str(tmp_path / "nowhere"), "XDG_CACHE_HOME": str(tmp_path / "cache")}
    options = ["--output=json", f"--cluster={live.address}", f"--key={live.key('owner')}"]
    key = output_of(environment / "bin" / "matrixai", *options, "account", "key", env=bare)
    assert json.loads(key) == live.run("owner", "account", "key")
    printed = output_of(python, "-I", "-c", SCRIPT, live.address, live.key("owner"), env=bare)
    assert printed.splitlines() == [str(site / "matrixai" / "__init__.py"), "completed"]
    # pytest keeps the directories of recent runs, and these files are large.
    wheel.unlink()
    shutil.rmtree(environment)
