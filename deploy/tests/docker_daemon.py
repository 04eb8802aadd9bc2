"""A Docker daemon that belongs to the tests, and stand-ins for the images that they cannot pull."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from waiting import DEADLINE_S, until

DEPLOY = Path(__file__).parents[1]


def require(*programs: str) -> None:
    if missing := [name for name in programs if not shutil.which(name)]:
        pytest.skip(f"the test needs {', '.join(missing)}")


class Docker:
    """A running daemon. `env` directs the clients to it."""

    def __init__(self, folder: Path, *options: str) -> None:
        require("dockerd", "docker", "iptables")
        folder.mkdir(mode=0o711)
        self.folder, self.socket, self.options = folder, folder / "docker.sock", options
        self.env = {**os.environ, "DOCKER_HOST": f"unix://{self.socket}", "DOCKER_CONFIG": str(folder / "client")}
        # BuildKit needs a plugin that distributions package separately.
        self.env |= {"DOCKER_BUILDKIT": "0", "COMPOSE_DOCKER_CLI_BUILD": "0", "COMPOSE_HTTP_TIMEOUT": str(DEADLINE_S)}
        # The client ignores the user's settings, such as proxies, but needs the user's plugins, because Compose may be one of them.
        plugins = Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker").absolute() / "cli-plugins"
        (folder / "client").mkdir()
        (folder / "client/config.json").write_text(json.dumps({"cliPluginsExtraDirs": [str(plugins)]}))
        (folder / "daemon.json").write_text("{}")
        self.start()

    def start(self) -> None:
        paths = {"config-file": "daemon.json", "data-root": "data", "exec-root": "run", "pidfile": "pid"}
        command = ["dockerd", f"--host=unix://{self.socket}", *self.options]
        command += [f"--{option}={self.folder / name}" for option, name in paths.items()]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def answers() -> bool:
            assert self.process.poll() is None, (self.folder / "log").read_text()
            return subprocess.run(["docker", "version"], env=self.env, capture_output=True, check=False).returncode == 0

        until("the Docker daemon answers", answers)

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(DEADLINE_S)

    def close(self) -> None:
        """Stops the daemon, and removes the mounts that it leaves behind."""
        self.stop()
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for mount in reversed([at for at in mounts if at.startswith(f"{self.folder}/")]):
            subprocess.run(["umount", "--lazy", mount], check=True)

    def call(self, *command: str | Path, stdin: bytes = b"") -> str:
        """Runs a client of this daemon, which must succeed, and returns its standard output."""
        done = subprocess.run(command, env=self.env, input=stdin, capture_output=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, f"{command}: {done.stdout.decode()}{done.stderr.decode()}"
        return done.stdout.decode().strip()

    def run(self, *args: str | Path) -> str:
        return self.call("docker", *args)

    def import_image(self, name: str, root: Path, *changes: str) -> None:
        files = subprocess.run(["tar", "-cC", root, "."], capture_output=True, check=True).stdout
        self.call("docker", "import", *(f"--change={change}" for change in changes), "-", name, stdin=files)

    def load_archive(self, archive: Path, name: str) -> None:
        """Loads an archive of deploy/image.sh, as the manual says."""
        require("skopeo")
        host = f"--dest-daemon-host=unix://{self.socket}"
        self.call("skopeo", "copy", "--quiet", host, f"oci-archive:{archive}", f"docker-daemon:{name}")


def install(root: Path, *programs: str) -> Path:
    """Copies busybox with its commands, and the host's programs with their libraries, into a new root directory."""
    require("busybox", *programs)
    for directory in ("bin", "tmp"):
        (root / directory).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    shutil.copy(str(shutil.which("busybox")), root / "bin")
    subprocess.run(["chroot", root, "/bin/busybox", "--install", "-s", "/bin"], check=True)
    for name in programs:
        subprocess.run([DEPLOY / "rootfs.sh", str(shutil.which(name)), root], check=True)
        (root / "usr/bin/matrixai").rename(root / "usr/bin" / name)
    return root


def import_busybox(docker: Docker) -> str:
    docker.import_image("localhost/busybox", install(docker.folder / "busybox"), "ENV PATH=/bin")
    return "localhost/busybox"


def import_prometheus(docker: Docker) -> str:
    """Builds an image of Debian's Prometheus, with the user and the options of the official one."""
    root = install(docker.folder / "prometheus", "prometheus")
    (root / "prometheus").mkdir()
    os.chown(root / "prometheus", 65534, 65534)
    options = '"--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"'
    docker.import_image("localhost/prometheus", root, "USER 65534", f'ENTRYPOINT ["/usr/bin/prometheus", {options}]')
    return "localhost/prometheus"


def import_toolchain(docker: Docker, program: Path) -> str:
    """Builds a base for the Dockerfile. Its `cargo` is a mock that delivers the binary under test, since a release build takes too long."""
    root = install(docker.folder / "toolchain", "bash", "install")
    subprocess.run([DEPLOY / "rootfs.sh", program, root], check=True)
    shutil.copy(str(shutil.which("ldd")), root / "usr/bin")
    for link, target in [("usr/bin/env", "/bin/env"), ("bin/bash", "/usr/bin/bash")]:
        (root / link).symlink_to(target)
    (root / "bin/cargo").write_text("#!/bin/sh\nls Cargo.lock && install -D /usr/bin/matrixai target/release/matrixai\n")
    (root / "bin/cargo").chmod(0o755)
    docker.import_image("localhost/toolchain", root, "ENV PATH=/usr/bin:/bin")
    return "localhost/toolchain"
