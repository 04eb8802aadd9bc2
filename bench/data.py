#!/usr/bin/env python3
"""Measures buckets, volumes, deletion, the exchange of files among machines, and large training sets.

    python3 bench/data.py MATRIXAI [bucket] [store] [peers] [shards] [first_step]

`bucket` needs SeaweedFS (`weed`) and rclone. `shards` and `first_step` need numpy, datasets and tokenizers, and download distilgpt2. The other
parts run one coordinator behind a proxy that counts every byte. Each part prints a JSON object, and needs up to 20 GB in TMPDIR.
"""

import contextlib
import importlib
import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from waiting import until

MIB, GIB = 1 << 20, 1 << 30
MODEL = "distilbert/distilgpt2"
Figures = dict[str, float]


class CountingProxy:
    """Forwards connections to a port, and counts the bytes of both directions."""

    def __init__(self, target: str) -> None:
        self.listener, self.port = socket.create_server(("127.0.0.1", 0)), int(target.split(":")[1])
        self.address, self.bytes, self.lock = f"127.0.0.1:{self.listener.getsockname()[1]}", 0, threading.Lock()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            ends = [self.listener.accept()[0], socket.create_connection(("127.0.0.1", self.port))]
            for pair in (ends, ends[::-1]):
                pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.copy, args=pair, daemon=True).start()

    def copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(MIB):
                with self.lock:
                    self.bytes += len(data)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Cluster:
    """One coordinator and the workers of one account, which stop when the stack is closed."""

    def __init__(self, binary: str, home: Path, stack: contextlib.ExitStack) -> None:
        self.binary, self.home, self.stack = binary, home, stack
        self.workers: list[subprocess.Popen[bytes]] = []
        ready = self.start("coordinator", "coordinator --data data --grpc 127.0.0.1:0 --web 127.0.0.1:0")[1]
        self.proxy = CountingProxy(ready["grpc"])
        os.environ.update(MATRIXAI_CLUSTER=self.proxy.address, MATRIXAI_KEY=str(home / "me.key"))
        admin, node = self.run("account key --key admin.key")["key"], f"{ready['node_key']}@{self.proxy.address}@{ready['web']}"
        self.run(f"cluster init --test --no-measuring --stake 0 --admin {admin} --node {node}")
        self.run("account new")

    def start(self, name: str, words: str) -> tuple["subprocess.Popen[bytes]", Any]:
        (self.home / name).mkdir()
        log = self.stack.enter_context((self.home / name / "log.txt").open("w"))
        child = subprocess.Popen([self.binary, *words.split()], cwd=self.home / name, stdout=subprocess.PIPE, stderr=log)
        self.stack.enter_context(child)
        self.stack.callback(child.kill)
        assert child.stdout
        return child, json.loads(child.stdout.readline())

    def add_worker(self, settings: str = "") -> None:
        (self.home / "worker.toml").write_text(f"programs = 'owner'\ncores = 1\n{settings}")
        words = f"worker --join {self.proxy.address} --data data --owner ../me.key --config ../worker.toml"
        self.workers.append(self.start(f"worker-{len(self.workers)}", words)[0])

    def run(self, words: str, *last: str) -> Any:
        command = [self.binary, "--output", "json", *words.split(), *last]
        return json.loads(subprocess.check_output(command, cwd=self.home, stdin=subprocess.DEVNULL).splitlines()[-1])

    def traffic(self, action: Callable[[], object]) -> int:
        before = self.proxy.bytes
        action()
        return self.proxy.bytes - before


def seconds(action: Callable[[], object]) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started


def size_of(directory: Path) -> int:
    return int(subprocess.run(["du", "-sb", directory], capture_output=True, check=False).stdout.split()[0])


def write_noise(path: Path, size: int) -> None:
    with path.open("wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(size // MIB))


def bucket(binary: str, home: Path, stack: contextlib.ExitStack) -> Figures:
    script = Path(__file__).resolve().parents[1] / ".ci/bucket.py"
    server = stack.enter_context(subprocess.Popen([sys.executable, script, home / "s3"], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    assert server.stdout
    os.environ.update(json.loads(server.stdout.readline()))
    files, endpoint = os.environ["BUCKET_FILES"], os.environ["AWS_ENDPOINT_URL"]
    write_noise(home / "large", 4 * GIB)
    subprocess.run(["curl", "--fail", "--silent", "--upload-file", home / "large", f"{files}/large/file"], check=True, stdout=subprocess.DEVNULL)
    (home / "large").unlink()
    requests = (urllib.request.Request(f"{files}/small/{number}", os.urandom(4096), method="PUT") for number in range(10_000))
    list(ThreadPoolExecutor(8).map(lambda request: urllib.request.urlopen(request).close(), requests))
    cluster = Cluster(binary, home, stack)
    cluster.add_worker(f"[buckets]\nendpoints = ['{endpoint.removeprefix('http://')}']")
    job = "run --input s3://lab/large --keep out --upload-to s3://lab/results -- sh -c"
    figures: Figures = {"coordinator_bytes": cluster.traffic(lambda: cluster.run(job, f"head -c {GIB} large/file > out"))}
    assert urllib.request.urlopen(urllib.request.Request(f"{files}/results/out", method="HEAD")).headers["Content-Length"] == str(GIB)
    rclone = ["env", "-u", "AWS_CA_BUNDLE", "rclone", "copy", "--quiet", "--s3-provider=SeaweedFS", "--s3-env-auth", f"--s3-endpoint={endpoint}"]
    for name in ("large", "small"):
        ours, theirs = [], []
        for _ in range(2):
            with tempfile.TemporaryDirectory(dir=home) as copy:
                theirs.append(seconds(lambda name=name, copy=copy: subprocess.run([*rclone, f":s3:lab/{name}", copy], check=True)))  # type: ignore[misc]
            ours.append(seconds(lambda name=name: cluster.run(f"run --input s3://lab/{name} -- true")))  # type: ignore[misc]
        figures |= {f"{name}_job_s": min(ours), f"{name}_rclone_s": min(theirs)}
    return figures


def store(binary: str, home: Path, stack: contextlib.ExitStack) -> Figures:
    cluster = Cluster(binary, home, stack)
    cluster.add_worker()
    write_noise(home / "data", 2 * GIB)
    cluster.run("volume create big")
    figures: Figures = {"first_put_s": seconds(lambda: cluster.run("volume put big data"))}
    with (home / "data").open("r+b") as file:
        file.seek(GIB + 12_345)
        file.write(os.urandom(1_000_000))
    figures["changed_put_mib"] = cluster.traffic(lambda: cluster.run("volume put big data")) / MIB

    artifacts = home / "coordinator/data/artifacts"
    stored = size_of(artifacts)
    cluster.run("job run --wait --name bulky --keep out -- sh -c", f"head -c {GIB} /dev/urandom > out")
    before = cluster.proxy.bytes
    with subprocess.Popen([binary, "fetch", "bulky", "-o", "got"], cwd=home) as killed:
        until("half has been sent", lambda: cluster.proxy.bytes > before + GIB // 2)
        killed.kill()
    cluster.run("fetch bulky -o got")
    assert (home / "got/out").stat().st_size == GIB
    figures["repeated_mib"] = (cluster.proxy.bytes - before - GIB) / MIB
    cluster.run("job delete bulky")
    figures["freed_s"] = seconds(lambda: until("the space is free", lambda: size_of(artifacts) < stored + MIB))
    return figures


def peers(binary: str, home: Path, stack: contextlib.ExitStack) -> Figures:
    cluster, figures = Cluster(binary, home, stack), {}
    for _ in range(6):
        cluster.add_worker("[artifacts]\nshare = true")
    for machines in (6, 5):
        write_noise(home / "input", GIB)
        done = home / f"done-{machines}"
        done.mkdir()
        done.chmod(0o777)
        script = f"cmp input {home}/input && touch {done}/{{index}}; sleep 900"
        job = cluster.run("job run --held --tasks 6 --per-machine 1 --input input -- sh -c", script)["job"]
        before = cluster.proxy.bytes
        cluster.run("job release", job)
        if machines == 5:
            until("a quarter has been sent", lambda: cluster.proxy.bytes > before + GIB // 4)  # noqa: B023
            cluster.workers[0].kill()
        until("the machines have the input", lambda: len(os.listdir(done)) >= machines)  # noqa: B023
        figures[f"gib_with_{machines}_surviving"] = (cluster.proxy.bytes - before) / GIB
        cluster.run("job cancel", job)
    return figures


def write_texts(path: Path, sample: Path, sizes: tuple[int, int] = (2 * GIB, 128 * MIB)) -> None:
    """Writes JSON Lines and a sample of them with the given sizes in bytes, whose words follow Zipf's law over two million invented words."""
    numpy, noise = importlib.import_module("numpy"), random.Random(1)
    syllables = [first + vowel + last for first in "bcdfghlmnprstw" for vowel in "aeiou" for last in ("", "n", "r", "s")]
    words = numpy.array(["".join(noise.choices(syllables, k=1 + (rank > 200) + (rank > 20_000))) for rank in range(2_000_000)], dtype=object)
    weights = numpy.arange(1, len(words) + 1) ** -1.15
    drawn = words[numpy.random.default_rng(1).choice(len(words), (150_000, 200), p=weights / weights.sum())]
    lines = [f'{{"text": "{" ".join(row)}."}}\n' for row in drawn.tolist()]
    with path.open("w") as file:
        while file.tell() < sizes[0]:
            noise.shuffle(lines)
            file.writelines(lines)
    with path.open() as file:
        sample.write_text("".join(file.readlines(sizes[1])))


def datasets_s(sample: Path) -> float:
    """Returns the time in which `datasets` reads and tokenizes a file on all cores."""
    datasets, tokenizer = importlib.import_module("datasets"), importlib.import_module("tokenizers").Tokenizer.from_pretrained(MODEL)

    # Version 1 of tokenizers has another interface than the version that MatrixAI uses.
    encode = tokenizer.compile().encode_batch if hasattr(tokenizer, "compile") else tokenizer.encode_batch_fast

    def tokenize(rows: Any) -> dict[str, list[list[int]]]:
        return {"input_ids": [encoding.ids for encoding in encode(rows["text"])]}

    started = time.monotonic()
    rows = datasets.Dataset.from_json(str(sample), cache_dir=str(sample.parent / "arrow"))
    rows.map(tokenize, batched=True, remove_columns=["text"], new_fingerprint="tokenized")
    return time.monotonic() - started


def start_training_cluster(binary: str, home: Path, stack: contextlib.ExitStack) -> list[str]:
    """Starts `matrixai up`, and returns a training command that still lacks its data."""
    for name in ("MATRIXAI_CLUSTER", "MATRIXAI_KEY"):
        os.environ.pop(name, None)
    up = stack.enter_context(subprocess.Popen([binary, "up", "--data", "cluster"], cwd=home, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
    stack.callback(up.terminate)
    assert up.stdout and any("The cluster stays up" in line for line in up.stdout)
    return [binary, "train", "--model", MODEL, "--steps", "2", "--batch", "2", "--sync", "step"]


def shards(binary: str, home: Path, stack: contextlib.ExitStack) -> Figures:
    write_texts(home / "texts.jsonl", home / "sample.jsonl")
    figures: Figures = {"datasets_mib_per_s": size_of(home / "sample.jsonl") / MIB / datasets_s(home / "sample.jsonl")}
    plan = [*start_training_cluster(binary, home, stack), "--data", "texts.jsonl", "--plan"]
    # Linux starts a child's peak memory at its parent's, so a fresh interpreter measures it.
    peak = "import resource as r, subprocess as s, sys; s.run(sys.argv[1:], check=True); print(r.getrusage(r.RUSAGE_CHILDREN).ru_maxrss)"
    started = time.monotonic()
    figures["peak_mib"] = int(subprocess.check_output([sys.executable, "-c", peak, *plan], cwd=home).split()[-1]) / 1024
    figures["mib_per_s"] = size_of(home / "texts.jsonl") / MIB / (time.monotonic() - started)
    figures["repeated_plan_s"] = seconds(lambda: subprocess.run(plan, cwd=home, check=True))
    return figures


def first_step(binary: str, home: Path, stack: contextlib.ExitStack) -> Figures:
    write_texts(home / "texts.jsonl", home / "sample.jsonl", (256 * MIB, 256 * MIB))
    train = [*start_training_cluster(binary, home, stack), "--data", "sample.jsonl", "--yes", "--out", "model"]
    caches = {cache: size_of(cache) for cache in home.glob("cluster/worker*/**/artifacts")}
    job = stack.enter_context(subprocess.Popen(train, cwd=home, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
    stack.callback(job.kill)
    # A worker deletes a job's data after the job, so its cache is measured when the first loss is reported.
    assert job.stdout and any("verified, loss" in line for line in job.stdout)
    fetched = max(size_of(cache) - before for cache, before in caches.items())
    assert fetched > 0, "the shards were not found in the workers' caches"
    return {"shards_mib": size_of(home / "cache/matrixai/tokens") / MIB, "fetched_mib": fetched / MIB}


def main() -> None:
    parts = {part.__name__: part for part in (bucket, store, peers, shards, first_step)}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(parts):
        sys.exit(__doc__)
    os.environ.setdefault("HF_HOME", str(Path.home() / ".cache/huggingface"))
    for name in sys.argv[2:] or parts:
        with tempfile.TemporaryDirectory(prefix="data-") as home, contextlib.ExitStack() as stack:
            # Tasks run as the user `nobody` when this script runs as root.
            os.chmod(home, 0o755)
            os.environ.update({f"XDG_{kind}_HOME": f"{home}/{kind.lower()}" for kind in ("CACHE", "CONFIG", "STATE")})
            figures = parts[name](os.path.abspath(sys.argv[1]), Path(home), stack)
            print(json.dumps({name: {key: round(value, 2) for key, value in figures.items()}}), flush=True)


if __name__ == "__main__":
    main()
