"""Fixtures that all deployment tests share."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from compose_network import Network
from docker_daemon import Docker, import_busybox, import_prometheus
from waiting import until


@pytest.fixture(scope="session")
def folder() -> Iterator[Path]:
    """A temporary directory whose path is short enough for Unix sockets."""
    assert os.getppid() == 1 or os.getpid() == 1, "deploy/check.sh runs these tests in namespaces of their own"
    with tempfile.TemporaryDirectory() as name:
        # Users other than root reach their directories through this one.
        os.chmod(name, 0o711)
        yield Path(name)


@pytest.fixture(scope="session")
def program(folder: Path) -> Path:
    """The binary under test without its symbols, which make up half of a test build and are slow to compress."""
    subprocess.run(["strip", "-o", folder / "matrixai", os.environ["MATRIXAI_BIN"]], check=True)
    return folder / "matrixai"


@pytest.fixture(scope="session")
def archive(folder: Path, program: Path) -> Path:
    """The OCI archive of localhost/matrixai:latest, built with the script that users run."""
    script = Path(__file__).parents[1] / "image.sh"
    subprocess.run([script, program, folder / "image.tar"], env={**os.environ, "SOURCE_DATE_EPOCH": "1"}, check=True)
    return folder / "image.tar"


@pytest.fixture(scope="module")
def docker(folder: Path, request: pytest.FixtureRequest) -> Iterator[Docker]:
    daemon = Docker(folder / request.path.stem)
    yield daemon
    daemon.close()


@pytest.fixture(scope="module")
def unstarted_network(docker: Docker) -> Iterator[Network]:
    docker.env |= {"MATRIXAI_BUSYBOX_IMAGE": import_busybox(docker), "MATRIXAI_PROMETHEUS_IMAGE": import_prometheus(docker)}
    network = Network(docker, docker.folder / "network")
    yield network
    # pytest shows this after a failure.
    print(network.compose("logs", "--no-color", "--tail=15"))
    network.close()


@pytest.fixture(scope="module")
def network(unstarted_network: Network, archive: Path) -> Network:
    """The running network, from the image of deploy/image.sh. Its administrator has test money."""
    network = unstarted_network
    network.docker.load_archive(archive, "localhost/matrixai:latest")
    network.compose("up", "--detach")
    network.wait_until_healthy()
    network.cli("faucet 100")
    until("all machines are measured and offered", lambda: len(network.cli("offer list")) == 3)
    return network
