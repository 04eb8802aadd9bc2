"""Just enough of a container engine to run the compose file and the pods as they are written, with crun.

All containers share the test's loopback, where each name has an address of its own. Debian's busybox stands in for its image.
"""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

USER = 65532
# This deadline only ends hung tests. It is not a performance requirement.
DEADLINE_S = 120
BUSYBOX: dict[str, Any] = {"args": [], "env": ["PATH=/bin"], "cwd": "/", "user": {"uid": 0}}


def until(what: str, holds: Callable[[], object]) -> None:
    """Polls until a condition holds. The pause between polls only leaves the CPU to the containers."""
    begun = time.monotonic()
    while not holds():
        assert time.monotonic() - begun < DEADLINE_S, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.1)


@dataclass(frozen=True)
class Container:
    image: str
    args: list[str]
    entrypoint: list[str] | None = None
    env: dict[str, str] = field(default_factory=dict)
    # Source, destination, and whether it is read-only.
    mounts: list[tuple[Path, str, bool]] = field(default_factory=list)
    user: int | None = None

    def running(self, *command: str) -> "Container":
        return replace(self, entrypoint=list(command), args=[])


class Engine:
    def __init__(self, folder: Path, archive: Path) -> None:
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.made = 0
        layout, bundle = folder / "layout", folder / "bundle"
        layout.mkdir()
        subprocess.run(["tar", "-xf", archive, "-C", layout], check=True)
        subprocess.run(["umoci", "unpack", "--image", f"{layout}:localhost/matrixai:latest", bundle], check=True)
        self.root = bundle / "rootfs"
        self.files = {f"/{path.relative_to(self.root)}" for path in self.root.rglob("*") if not path.is_dir()}
        self.process: dict[str, Any] = json.loads((bundle / "config.json").read_text())["process"]
        self.busybox = folder / "busybox"
        (self.busybox / "bin").mkdir(parents=True)
        shutil.copy("/bin/busybox", self.busybox / "bin")
        subprocess.run(["chroot", self.busybox, "/bin/busybox", "--install", "-s", "/bin"], check=True)
        self.hosts = folder / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")

    def name_hosts(self, names: list[str]) -> None:
        with self.hosts.open("a") as hosts:
            hosts.writelines(f"127.0.1.{number} {name}\n" for number, name in enumerate(names, 1))

    def volume(self, name: str, owner: int = 0) -> Path:
        path = self.folder / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            os.chown(path, owner, owner)
        return path

    def start(self, name: str, container: Container) -> None:
        with (self.folder / f"{name}.log").open("ab") as log:
            command = self._command(container)
            self.processes[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def finish(self, name: str) -> None:
        assert self.processes[name].wait(DEADLINE_S) == 0, (self.folder / f"{name}.log").read_text()

    def run(self, container: Container, stdin: str = "") -> str:
        command = self._command(container)
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def stop(self) -> dict[str, int]:
        """Stops all containers with SIGTERM, which crun forwards, and returns their exit statuses."""
        processes, self.processes = self.processes, {}
        for process in processes.values():
            process.terminate()
        return {name: process.wait(DEADLINE_S) for name, process in processes.items()}

    def _command(self, container: Container) -> list[str]:
        ours = "matrixai" in container.image
        assert ours or "busybox" in container.image, container.image
        image = self.process if ours else BUSYBOX
        user = image["user"]["uid"] if container.user is None else container.user
        rights = [] if user else ["CAP_CHOWN", "CAP_DAC_OVERRIDE"]
        mounts: list[dict[str, Any]] = [
            {"destination": "/proc", "type": "proc", "source": "proc"},
            {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["mode=755"]},
            {"destination": "/tmp", "type": "tmpfs", "source": "tmpfs", "options": ["mode=1777"]},
        ]
        for source, to, read_only in [(self.hosts, "/etc/hosts", True), *container.mounts]:
            options = ["bind", "ro" if read_only else "rw"]
            mounts.append({"destination": to, "type": "bind", "source": str(source), "options": options})
        specification = {
            "ociVersion": "1.0.2",
            "root": {"path": str(self.root if ours else self.busybox), "readonly": True},
            "process": {
                "args": (container.entrypoint or image["args"][:1]) + container.args,
                "env": image["env"] + [f"{name}={value}" for name, value in container.env.items()],
                "cwd": image["cwd"],
                "user": {"uid": user, "gid": user},
                "capabilities": dict.fromkeys(["bounding", "effective", "permitted"], rights),
                "noNewPrivileges": True,
            },
            "mounts": mounts,
            "linux": {"namespaces": [{"type": kind} for kind in ["pid", "mount", "ipc"]]},
        }
        self.made += 1
        bundle = self.folder / f"container-{self.made}"
        bundle.mkdir()
        (bundle / "config.json").write_text(json.dumps(specification))
        crun = ["crun", "--root", str(self.folder / "state"), "--cgroup-manager=disabled"]
        return [*crun, "run", "--no-new-keyring", "--bundle", str(bundle), bundle.name]
