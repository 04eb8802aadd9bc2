"""`environment="current"`, with packages that the tests build and a package index on loopback."""

import functools
import json
import os
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest
from live import DEADLINE_S

from matrixai import Cluster, UsageError
from matrixai._environment import resolved

# A worker runs this script in a container, which cannot reach loopback, so a test runs it directly.
BUILDER = Path(__file__).resolve().parents[3] / "worker/src/run/array/programs/container/environment.py"


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty directory that stands for the only `site-packages` of this interpreter."""
    folder = tmp_path / "site-packages"
    folder.mkdir()
    monkeypatch.setattr(metadata, "distributions", functools.partial(metadata.distributions, path=[str(folder)]))
    return folder


@pytest.fixture
def index(tmp_path: Path) -> Iterator[str]:
    """The URL of a server for the directory `index`, whose listings are a simple repository (PEP 503)."""
    handler = functools.partial(SimpleHTTPRequestHandler, directory=str(tmp_path / "index"))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def package(name: str, version: str, *more: str, **records: str) -> dict[str, str]:
    """Returns the files of a package with one module, the empty files `more`, and further metadata files."""
    records["METADATA"] = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    records["WHEEL"] = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    files = {f"{name}-{version}.dist-info/{file}": text for file, text in records.items()}
    files |= {f"{name}.py": f"VERSION = {version!r}", **dict.fromkeys(more, "")}
    return files | {f"{name}-{version}.dist-info/RECORD": "".join(f"{file},,\n" for file in files)}


def install(site: Path, name: str, version: str, *more: str, installer: str = "pip", **origin: object) -> None:
    records = {"INSTALLER": installer} | ({"direct_url.json": json.dumps(origin)} if origin else {})
    for file, text in package(name, version, *more, **records).items():
        (site / file).parent.mkdir(exist_ok=True)
        (site / file).write_text(text)


def publish(folder: Path, name: str, version: str) -> str:
    path = f"{name}/{name}-{version}-py3-none-any.whl"
    (folder / name).mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(folder / path, "w") as wheel:
        for file, text in package(name, version).items():
            wheel.writestr(file, text)
    return path


def requirements() -> list[str]:
    with resolved({"environment": "current"}) as options:
        return Path(options["requirements"]).read_text().splitlines()


def test_a_machine_gets_the_same_versions(site: Path, index: str, tmp_path: Path) -> None:
    for name, version in [("pinned", "1.0"), ("pinned", "2.0"), ("labelled", "3.0")]:
        publish(tmp_path / "index", name, version)
    install(site, "pinned", "1.0")
    install(site, "labelled", "3.0+mine")
    install(site, "direct", "4.0", url=f"{index}/{publish(tmp_path / 'index', 'direct', '4.0')}", archive_info={})
    install(site, "local", "5.0", url="file:///home/me/local", dir_info={})
    with resolved({"environment": "current"}) as options:
        file = Path(options["requirements"])
        env = {"PIP_INDEX_URL": index, "PIP_CONFIG_FILE": os.devnull, "MATRIXAI_SYSTEM": "1", **options["env"]}
        run = functools.partial(subprocess.check_output, cwd=file.parent, env=env, text=True, timeout=DEADLINE_S)
        run([sys.executable, BUILDER, tmp_path, file.name])
        script = "print(*(__import__(name).VERSION for name in ['pinned', 'labelled', 'direct', 'local']))"
        assert run([tmp_path / "venv/bin/python", "-c", script]) == "1.0 3.0 4.0 5.0\n"


def test_each_kind_of_installation_has_its_requirement(site: Path, caplog: pytest.LogCaptureFixture) -> None:
    git = {"vcs": "git", "commit_id": "abc123", "requested_revision": "main"}
    install(site, "Typing_Things", "1!2.0rc1")
    install(site, "matrixai", "0.1.0")
    install(site, "edited", "1", url="file:///home/me/edited", dir_info={"editable": True})
    install(site, "cloned", "1", url="https://example.org/r.git", vcs_info=git, subdirectory="py")
    install(site, "fetched", "1", url="https://example.org/f.zip", archive_info={"hashes": {"sha256": "00ff"}})
    install(site, "torch", "2.15.0+cpu")
    install(site, "scipy", "1.17", installer="conda", url="file:///home/conda/feedstock_root/work", dir_info={})
    install(site, "conda_libmamba_solver", "26.1", installer="conda")
    install(site, "compiled", "1", "fast.cpython-311-x86_64-linux-gnu.so", url="file:///home/me/c", dir_info={})
    (site / "interrupted-1.dist-info").mkdir()
    assert requirements() == [
        "--find-links https://download.pytorch.org/whl/cpu/torch/",
        "cloned @ git+https://example.org/r.git@abc123#subdirectory=py",
        "fetched @ https://example.org/f.zip#sha256=00ff",
        "scipy==1.17",
        "torch==2.15.0+cpu",
        "typing-things==1!2.0rc1",
    ]
    assert ["the package compiled is not installed" in message for message in caplog.messages] == [True]


def test_a_version_that_another_package_refuses_is_left_to_pip(site: Path, caplog: pytest.LogCaptureFixture) -> None:
    for name in ("strict", "refused", "accepted"):
        install(site, name, "2")
    wanted = ["Refused<2", "accepted>=2", "accepted<2; extra == 'old'", "accepted<2; python_version < '3'", "absent"]
    with (site / "strict-2.dist-info/METADATA").open("a") as file:
        file.writelines(f"Requires-Dist: {line}\n" for line in wanted)
    assert requirements() == ["accepted==2", "refused", "strict==2"]
    assert "another version of refused, because strict" in caplog.text


@pytest.mark.parametrize(
    "url",
    [
        "https://me:SECRET@example.org/p.whl",
        "https://SECRET@example.org/p.whl",
        "https://example.org/p.whl?signature=SECRET",
        "https://${SECRET}@example.org/p.whl",
        "ssh://example.org/SECRET.git",
        "https://example.org/p.whl\n--index-url https://example.org/SECRET",
    ],
)
def test_a_private_package_is_copied_and_its_url_is_not_sent(site: Path, url: str) -> None:
    install(site, "private", "1", url=url, archive_info={})
    with resolved({"environment": "current", "inputs": ["data"], "env": {"PYTHONPATH": "lib"}}) as options:
        data, copied = options["inputs"]
        assert (data, options["env"]) == ("data", {"PYTHONPATH": f"lib:{Path(copied).name}"})
        files = [file for file in Path(copied).parent.rglob("*") if file.is_file()]
        assert Path(copied, "private.py") in files and not any("SECRET" in file.read_text() for file in files)


@pytest.mark.usefixtures("site")
def test_only_a_program_uploads_the_current_directory_by_default() -> None:
    with (
        resolved({"environment": "current"}) as function,
        resolved({"environment": "current"}, sends_folder=True) as program,
    ):
        assert (function["no_folder"], program["no_folder"]) == (True, False)
    with resolved({"environment": "current", "no_folder": False}) as chosen:
        assert chosen["no_folder"] is False


@pytest.mark.parametrize(
    ("options", "said"),
    [({"environment": "base"}, 'must be "current"'), ({"environment": "current", "uv": True}, "only one of them")],
)
def test_invalid_options_are_refused(cluster: Cluster, options: dict[str, Any], said: str) -> None:
    with pytest.raises(UsageError, match=said):
        cluster.submit(["true"], **options)
