"""A `matrixai up` cluster on loopback, and simulated user computers."""

import hashlib
import io
import json
import os
import shutil
import signal
import subprocess
import tarfile
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

# This deadline only ends hung tests. It is not a performance requirement.
DEADLINE_S = 120


class Computer:
    """One user's working directory, which is also that user's home directory."""

    def __init__(self, program: str, folder: Path, cluster: str, children: ExitStack) -> None:
        folder.mkdir()
        self.program, self.folder, self.children = program, folder, children
        homes = (
            "HOME",
            "TMPDIR",
            "XDG_CONFIG_HOME",
            "XDG_DATA_HOME",
            "XDG_STATE_HOME",
            "XDG_CACHE_HOME",
            "XDG_RUNTIME_DIR",
        )
        self.env = {"PATH": os.environ["PATH"], "MATRIXAI_CLUSTER": cluster} | dict.fromkeys(homes, str(folder))

    def shell(self, *command: str) -> str:
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=self.env,
            input="",
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def run(self, *args: str) -> Any:
        return json.loads(self.shell(self.program, "--output=json", *args).splitlines()[-1])

    def serve(self, *args: str) -> tuple[subprocess.Popen[bytes], Any]:
        """Starts a long-running subcommand, and returns its process with the first JSON value that it prints."""
        log = self.folder / f"{args[0]}.log"
        with log.open("wb") as file:
            command = [self.program, "--output=json", *args]
            child = subprocess.Popen(command, cwd=self.folder, env=self.env, stdout=subprocess.PIPE, stderr=file)
        self.children.enter_context(child)
        self.children.callback(child.send_signal, signal.SIGINT)
        assert child.stdout is not None
        line = child.stdout.readline()
        assert line, log.read_text()
        return child, json.loads(line)

    def open(self) -> str:
        """Starts `matrixai open` for this user, and returns its URL."""
        return str(self.serve("open", "--no-browser")[1]["address"])

    def image(self) -> Path:
        """An image with a static busybox, as `docker save` writes one."""

        def archive(files: dict[str, bytes]) -> bytes:
            packed = io.BytesIO()
            with tarfile.open(fileobj=packed, mode="w") as tar:
                for name, data in files.items():
                    entry = tarfile.TarInfo(name)
                    entry.size, entry.mode = len(data), 0o755
                    tar.addfile(entry, io.BytesIO(data))
            return packed.getvalue()

        busybox = shutil.which("busybox")
        assert busybox, "Debian's busybox-static is needed"
        layer = archive({"bin/sh": Path(busybox).read_bytes()})
        layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
        arch = {"aarch64": "arm64"}.get(os.uname().machine, "amd64")
        config = {"os": "linux", "architecture": arch, "config": {"Env": ["PATH=/bin"]}, "rootfs": layers}
        manifest = [{"Config": "config.json", "RepoTags": ["box:1"], "Layers": ["layer.tar"]}]
        parts = {"manifest.json": json.dumps(manifest).encode(), "config.json": json.dumps(config).encode()}
        (self.folder / "box.tar").write_bytes(archive(parts | {"layer.tar": layer}))
        return self.folder / "box.tar"


class Network:
    """Three coordinators, three benchmarked machines on offer, one machine of the buyer, and a settled training job."""

    def __init__(self, program: str, home: Path, children: ExitStack) -> None:
        self.program, self.home, self.children, self.cluster = os.path.abspath(program), home, children, ""
        self.buyer = self.computer("up")
        self.up, self.receipt = self.buyer.serve("up", "--data=cluster", "--workers=0.5,0.3,0.2")
        problems = self.receipt.get("unmet"), self.receipt.get("error")
        assert "unmet" not in self.receipt and "error" not in self.receipt, problems
        self.cluster = ",".join(self.receipt["cluster"])
        self.buyer.env |= {"MATRIXAI_CLUSTER": self.cluster, "MATRIXAI_KEY": "cluster/keys/buyer.key"}
        # Use a follower, so that envelopes signed on its pages must be forwarded to the leader.
        webs: list[str] = [web.rstrip("/") for web in self.receipt["web"]]
        self.web = next(web for web in webs if get(f"{web}/api/status")["role"] == "follower")

    def computer(self, name: str) -> Computer:
        return Computer(self.program, self.home / name, self.cluster, self.children)

    @contextmanager
    def hanging(self) -> Iterator[None]:
        """Suspends the coordinator that serves the pages, and resumes it afterwards."""
        folder = f"coordinator-{get(f'{self.web}/api/status')['node']}"
        lists = Path(f"/proc/{self.up.pid}/task").glob("*/children")
        children = [int(child) for listed in lists for child in listed.read_text().split()]
        (process,) = (child for child in children if Path(f"/proc/{child}/cwd").resolve().name == folder)
        os.kill(process, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(process, signal.SIGCONT)


def get(address: str) -> Any:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(address, timeout=DEADLINE_S) as answer:
        return json.load(answer)
