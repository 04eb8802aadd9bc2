#!/usr/bin/env python3
"""Measures the cost of container images, Python environments and large files, each against a baseline in the same run.

    python3 bench/containers.py MATRIXAI [start] [rate] [artifacts] [environment] [pull]

Three coordinators, a registry and workers run on loopback in a temporary directory that needs 40 GB. The script needs root and the
packages that the container tests use, and `environment` and `pull` need a package index. The last line of output is a JSON object,
and the exit status is 1 if a target is missed.

- start: the time from `run --image` to its first line of output when the layers are cached (median of 11).
- rate: 10,000 tasks of a static `busybox true` on two slots, with and without an image (medians of 3 alternating runs).
- artifacts: uploading a 2 GiB file with `--input` and downloading it with `job fetch`, compared with `cp` and `sha256sum`.
- environment: 200 tasks that import PyTorch on two machines, counting the environment builds in the workers' logs.
- pull: the time until a task has run in an image with 2 GB of PyTorch in gzip layers, compared with `skopeo copy` and `tar`.
"""

import hashlib
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

LARGE_BYTES = 2 << 30
IMAGE_BYTES = 2_000_000_000
REQUIREMENTS = "torch==2.5.1\n"


def timed(work: Callable[[], object]) -> float:
    """Returns the duration of `work` in seconds, after flushing earlier writes to disk."""
    os.sync()
    began = time.monotonic()
    work()
    return time.monotonic() - began


def shell(script: str) -> None:
    subprocess.run(["bash", "-euo", "pipefail", "-c", script], check=True, stdout=subprocess.DEVNULL)


class Testbed:
    """The coordinators, registry and workers, which run in the current directory."""

    def __init__(self, binary: str) -> None:
        self.binary = binary
        self.servers: list[subprocess.Popen[str]] = []
        self.workers: list[subprocess.Popen[str]] = []

    def bootstrap(self) -> None:
        Path("registry.yml").write_text("version: 0.1\nstorage: {filesystem: {rootdirectory: registry}}\nhttp: {addr: '127.0.0.1:0'}\n")
        with open("registry.log", "w") as log:
            self.servers.append(subprocess.Popen(["docker-registry", "serve", "registry.yml"], stdout=log, stderr=log, text=True))
        while not (listening := re.search(r"listening on ([\d.:]+)", Path("registry.log").read_text())):
            time.sleep(0.05)
        self.registry = listening[1]
        nodes = [self.serve(f"c{n}", "coordinator", "--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0") for n in range(3)]
        self.addresses = ",".join(node["grpc"] for node in nodes)
        os.environ.update(MATRIXAI_CLUSTER=self.addresses, MATRIXAI_KEY=os.path.abspath("me.key"))
        os.environ["XDG_CACHE_HOME"] = os.path.abspath("cache")
        self.run("cluster", "init", "--test", *(f"--node={node['node_key']}@{node['grpc']}@{node['web']}" for node in nodes))

    def serve(self, name: str, *args: str) -> Any:
        with open(f"{name}.log", "w") as log:
            command = [self.binary, *args, "--data", name, "--exit-with-parent"]
            server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        self.servers.append(server)
        assert server.stdout
        return json.loads(server.stdout.readline())

    def replace_workers(self, *names: str, cores: int = 2) -> None:
        """Replaces the workers with new ones that have drilling disabled."""
        for worker in self.workers:
            worker.terminate()
            worker.wait()
        Path("worker.toml").write_text(f"drills = false\nprograms = 'owner'\n[containers]\nregistries = ['{self.registry}']\n")
        for name in names:
            options = ["--owner", "me.key", "--config", "worker.toml", "--cores", str(cores)]
            machine = self.serve(name, "worker", "--join", self.addresses, *options)["machine"]
            while not any(row["machine"] == machine and row["features"] for row in self.run("machine", "list")):
                time.sleep(0.1)
        self.workers = self.servers[-len(names) :]

    def run(self, *args: str, folder: str = ".") -> Any:
        done = subprocess.run([self.binary, "--output", "json", *args], cwd=folder, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"{args}: {done.stderr}{done.stdout[-2000:]}")
        return json.loads(done.stdout.splitlines()[-1])

    def push(self, name: str, layers: list[str]) -> list[str]:
        """Pushes an image made of busybox and these tar files, and returns the options that run it."""
        shell("mkdir -p root/bin && cp /bin/busybox root/bin && tar -C root -cf busybox.tar bin")
        layers = ["busybox.tar", *layers]
        diff_ids = []
        for layer in layers:
            with open(layer, "rb") as file:
                diff_ids.append("sha256:" + hashlib.file_digest(file, "sha256").hexdigest())
        architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
        config = {"architecture": architecture, "os": "linux", "config": {}, "rootfs": {"type": "layers", "diff_ids": diff_ids}}
        Path("config.json").write_text(json.dumps(config))
        Path("manifest.json").write_text(json.dumps([{"Config": "config.json", "Layers": layers}]))
        shell(f"tar -cf image.tar --remove-files manifest.json config.json {' '.join(layers)}")
        shell(f"skopeo copy --dest-tls-verify=false docker-archive:image.tar docker://{self.registry}/{name} && rm image.tar")
        return ["--image", f"{self.registry}/{name}", "--layers", "pull", "--no-folder"]


def start(site: Testbed) -> dict[str, Any]:
    site.replace_workers("start")
    command = [site.binary, "run", *site.push("small", []), "--", "/bin/busybox", "sh", "-c", "echo first; /bin/busybox sleep 1"]
    seconds = []
    for _ in range(12):
        began = time.monotonic()
        with subprocess.Popen(command, stdout=subprocess.PIPE) as child:
            assert child.stdout and child.stdout.readline() == b"first\n"
            seconds.append(time.monotonic() - began)
    median = statistics.median(seconds[1:])
    return {"first_line_s": round(median, 3), "slowest_s": round(max(seconds[1:]), 3), "met": median <= 1}


def rate(site: Testbed) -> dict[str, Any]:
    site.replace_workers("rate")
    tasks, image = 10_000, site.push("small", [])

    def per_s(options: list[str]) -> float:
        return tasks / timed(lambda: site.run("job", "run", "--wait", "--tasks", str(tasks), *options, "--", "/bin/busybox", "true"))

    inside, outside = map(statistics.median, zip(*[(per_s(image), per_s([])) for _ in range(3)], strict=True))
    return {"in_image": round(inside), "without": round(outside), "share": round(inside / outside, 2), "met": inside >= 0.8 * outside}


def artifacts(site: Testbed) -> dict[str, Any]:
    site.replace_workers("artifacts")
    shell(f"head -c {LARGE_BYTES} /dev/urandom > large")
    peer = timed(lambda: shell("cp large copy && sha256sum copy"))
    submit = ["job", "run", "--name", "large", "--held", "--input", "large", "--keep", "back", "--", "cp", "large", "back"]
    up = timed(lambda: site.run(*submit))
    site.run("job", "release", "large")
    site.run("job", "watch", "large")
    down = timed(lambda: site.run("job", "fetch", "large", "-o", "fetched"))
    shell("cmp large fetched/back && rm -r large copy fetched")
    speeds = {name: round(LARGE_BYTES / seconds / 1e6) for name, seconds in {"up": up, "down": down, "cp_sha256sum": peer}.items()}
    return {"mb_per_s": speeds, "met": min(speeds["up"], speeds["down"]) >= min(300, speeds["cp_sha256sum"] / 2)}


def environment(site: Testbed) -> dict[str, Any]:
    names = ["environment-1", "environment-2"]
    site.replace_workers(*names, cores=1)
    os.mkdir("project")
    Path("project/requirements.txt").write_text(REQUIREMENTS)
    Path("project/prompts").write_text("".join(f"prompt {n}\n" for n in range(200)))
    Path("project/ask.py").write_text("import sys, torch\nprint(torch.tensor(list(sys.argv[1].encode())).sum().item())\n")
    run = ["run", "--requirements", "requirements.txt", "--each-line", "prompts", "--", "python", "ask.py", "{line}"]
    began = time.monotonic()
    job = site.run(*run, folder="project")
    builds = sum(Path(f"{name}.log").read_text().count("building a Python environment") for name in names)
    size = sum(file.lstat().st_size for file in next(Path(names[0]).glob("tenants/*/environments/wanted-*")).rglob("*"))
    tasks = [machine["tasks"] for machine in job["machines"]]
    return {"builds": builds, "gb": round(size / 1e9, 1), "tasks": tasks, "seconds": round(time.monotonic() - began), "met": builds == 2}


def pull(site: Testbed) -> dict[str, Any]:
    packages = next(Path().glob("environment-1/tenants/*/environments/wanted-*/venv/lib/*/site-packages"), Path("packages"))
    if not packages.exists():
        shell(f"{sys.executable} -m pip install --target packages {REQUIREMENTS}")
    # Take all of PyTorch, and as much of its NVIDIA libraries as fits in the image.
    layers: list[list[str]] = [[], []]
    size = 0
    for file in sorted((file for file in packages.rglob("*") if file.is_file()), key=lambda file: "nvidia" in file.parts):
        if size + file.stat().st_size <= IMAGE_BYTES * 1.05:
            size += file.stat().st_size
            layers["nvidia" in file.parts].append(str(file.relative_to(packages)))
    for number, files in enumerate(layers):
        Path("list").write_text("\n".join(files))
        shell(f"tar -C {packages}/ -cf {number}.tar --verbatim-files-from -T {os.path.abspath('list')}")
    image = site.push("large", ["0.tar", "1.tar"])
    blobs = "$(skopeo inspect dir:copied --format '{{range .Layers}}{{.}} {{end}}')"
    unpack = f"mkdir unpacked; for blob in {blobs}; do tar -C unpacked -xzf copied/${{blob#*:}}; done"
    peer = timed(lambda: shell(f"skopeo copy --src-tls-verify=false docker://{site.registry}/large dir:copied; {unpack}"))
    site.replace_workers("pull")
    ours = timed(lambda: site.run("run", *image, "--", "/bin/busybox", "ls", "/torch/__init__.py"))
    return {"gb": round(size / 1e9, 1), "seconds": round(ours, 1), "skopeo_tar_s": round(peer, 1), "met": ours <= 1.6 * peer}


def main() -> int:
    figures = {figure.__name__: figure for figure in (start, rate, artifacts, environment, pull)}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= figures.keys():
        sys.exit(__doc__)
    site, home, found = Testbed(os.path.abspath(sys.argv[1])), tempfile.mkdtemp(), {}
    os.chdir(home)
    try:
        site.bootstrap()
        for name in sys.argv[2:] or figures:
            found[name] = figures[name](site)
            print(name, found[name], file=sys.stderr)
    finally:
        for server in reversed(site.servers):
            server.terminate()
            server.wait()
        shutil.rmtree(home)
    print(json.dumps(found))
    return int(not all(figure["met"] for figure in found.values()))


if __name__ == "__main__":
    sys.exit(main())
