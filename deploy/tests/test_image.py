"""Builds the image in both ways, and follows the guide from `docker compose up --build` to a finished job."""

import io
import json
import re
import subprocess
import tarfile
import time
from pathlib import Path

from compose_network import Network
from docker_daemon import Docker, import_toolchain

USER = 65532
# Docker adds these files to every container.
ADDED = {".dockerenv", "dev/console", "etc/hostname", "etc/hosts", "etc/mtab", "etc/resolv.conf"}


def assert_is_minimal(docker: Docker, image: str, program: Path) -> None:
    assert docker.run("run", "--rm", "--read-only", image, "--version").startswith("matrixai ")
    assert json.loads(docker.run("image", "inspect", image))[0]["Config"]["User"] == f"{USER}:{USER}"
    exported = subprocess.check_output(["docker", "export", docker.run("create", image)], env=docker.env)
    needs = subprocess.check_output(["ldd", program], text=True)
    with tarfile.open(fileobj=io.BytesIO(exported)) as files:
        assert {f"/{of.name}" for of in files if not of.isdir() and of.name not in ADDED} == {"/usr/bin/matrixai", *re.findall(r"/\S+", needs)}
        assert (files.getmember("data").uid, files.getmember("tmp").mode & 0o7777) == (USER, 0o1777)


def test_the_script_packs_only_the_program_and_its_libraries(docker: Docker, archive: Path, program: Path) -> None:
    docker.load_archive(archive, "localhost/packed:latest")
    assert_is_minimal(docker, "localhost/packed", program)


def test_compose_builds_the_image_and_the_guides_job_finishes(unstarted_network: Network, program: Path) -> None:
    network, docker = unstarted_network, unstarted_network.docker
    docker.env["MATRIXAI_BUILD_IMAGE"] = import_toolchain(docker, program)
    network.compose("up", "--build", "--detach")
    network.erase()
    assert_is_minimal(docker, "localhost/matrixai", program)
    begun = time.monotonic()
    network.compose("up", "--detach")
    network.cli("faucet 100")
    job = network.cli("job submit /examples/digits.toml --wait")
    print(f"figure: {time.monotonic() - begun:.0f} s from `up` with a built image to a finished job")
    assert job["state"] == "settled", job
