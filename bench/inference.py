#!/usr/bin/env python3
"""Benchmarks verified inference on clusters of real processes: python3 bench/inference.py BINARY CASE...

The script must run as root, with iproute2 and nftables, and uses a network namespace that has only loopback. The two SmolLM2 models must be in
the Hugging Face cache. Each case prints one JSON object, and the exit status is 1 if two runs that must agree do not.

    batch     10,000 requests to a small random model, here on one thread and on machines of 0.8, 0.5 and 0.25 cores. The time on the
              machines runs from the job's submission until its last check. Virtual cores may slow each other down, so the time here is
              measured both alone and beside a second run.
    latency   The median time to the first token of SmolLM2-135M, here on one thread and on a rented machine of one core.
    stages    The throughput of SmolLM2-135M on one machine of 0.4 cores and in four stages of 0.4 cores, and then the pause of a stream
              when a stage is frozen. UDP is blocked, so all streams use a relay, whose 50 Mbit/s the machines share. A message takes 20 ms
              from a machine to the buyer.
    layers    The same for a random model of 24 layers with a small vocabulary, whose output head is negligible, as that of a large model is.
              Each machine's stream has 50 Mbit/s of its own.
    metered   The median time to the first token and the throughput of SmolLM2-135M on one rented machine, as the buyer's own model and as a
              listing that is sold by use. The billed tokens must equal those of the responses.
    memory    SmolLM2-360M answers and is fine-tuned on workers whose memory cgroups (version 1) hold a third of its weights. Such a
              worker restarts itself with a frugal allocator, without which the kernel kills it during the fine-tuning.

On two cores of an Intel Xeon at 2.6 GHz, these costs limit the cases:

    batch     The answers would take 23.9 s at the machines' summed speed. The checks add 1.1 s, and the answers take 1.5 s more than in a
              single process. For 3.3 s the machines neither answer nor check, while they are rented, load the model, and wait for the beacon.
    stages    The shared link carries 131 MB in each direction, which takes 21 of 28 s. The stages have 9, 9, 10 and 2 layers, since the last
              one also has the output head and samples from 49,152 tokens.
    layers    The cores are about 95 % busy. The links, the relay, the buyer and the coordinator take a quarter of a core, and a stage spends a
              fifth of its time in the kernel, mostly clearing fresh memory. The pipeline holds KV caches for 192 sequences instead of 32, its
              stages fetch each other's layers for the checks, and filling it takes 3 of 36 s.
"""

import asyncio
import concurrent.futures
import contextlib
import copy
import hashlib
import itertools
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

from language import CACHE, Link, SlowCluster

BATCH_REQUESTS = 10_000
STAGE_REQUESTS = 192
LATENCY_REQUESTS = 31
MEMORY_WORKERS = 7
CGROUPS = pathlib.Path("/sys/fs/cgroup/memory")
IN_NAMESPACE = "MATRIXAI_BENCH_NAMESPACE"


class SeparateLinks(Link):
    """A proxy that gives each connection a link of its own."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        own = copy.copy(self)
        own.free_at = [0.0, 0.0]
        await Link.serve(own, reader, writer)


class Market(SlowCluster):
    """A cluster whose workers reach the coordinator directly, each optionally in a memory cgroup."""

    def __init__(self, binary: str, home: str, limits: list[float], memory_bytes: int | None = None, relay: str | None = None) -> None:
        self.memory_bytes, self.relay = memory_bytes, relay
        self.cgroups: list[pathlib.Path] = []
        super().__init__(binary, home, limits, throttled=False)

    def start(self, line: str) -> Any:
        if self.relay and line.startswith("coordinator"):
            pathlib.Path(self.home, "coordinator.toml").write_text(f"[relay]\naddress = '{self.relay}'\n")
            line += " --config coordinator.toml"
        if not (self.memory_bytes and line.startswith("worker")):
            return super().start(line)
        cgroup = CGROUPS / f"inference-{os.getpid()}-{len(self.cgroups)}"
        cgroup.mkdir()
        self.cgroups.append(cgroup)
        (cgroup / "memory.limit_in_bytes").write_text(str(self.memory_bytes))
        enter = ["sh", "-c", f'echo $$ > {cgroup}/cgroup.procs && exec "$@"', "sh", self.binary]
        child = subprocess.Popen([*enter, *line.split(), "--exit-with-parent"], cwd=self.home, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                 stderr=subprocess.DEVNULL, text=True)
        self.children.append(child)
        assert child.stdout
        return json.loads(child.stdout.readline())

    def stop(self) -> None:
        super().stop()
        for cgroup in self.cgroups:
            for directory, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(directory)

    @contextlib.contextmanager
    def serve(self, options: str, model: pathlib.Path | str | None = None) -> Iterator[str]:
        """Runs `serve`, by default for SmolLM2-135M, and yields its base URL."""
        line = f"serve --model {model or snapshot('135M')} --name m --listen 127.0.0.1:0 --context 128 {options} --output json --cluster {self.address}"
        with subprocess.Popen([self.binary, *line.split()], cwd=self.home, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as server:
            assert server.stdout
            try:
                yield json.loads(server.stdout.readline())["base_url"]
            finally:
                server.terminate()


def snapshot(size: str) -> pathlib.Path:
    return next(pathlib.Path(CACHE, f"models--HuggingFaceTB--SmolLM2-{size}-Instruct/snapshots").iterdir())


def digest(value: Any) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]


def output_digest(directory: pathlib.Path) -> str:
    return digest([json.loads(line)["response"]["body"]["choices"] for line in (directory / "output.jsonl").read_text().splitlines()])


def post(url: str, body: dict[str, Any]) -> Any:
    request = urllib.request.Request(f"{url}/completions", json.dumps({"model": "m", **body}).encode(), {"content-type": "application/json"})
    return urllib.request.urlopen(request, timeout=600)


def completion(number: int, tokens: int) -> dict[str, Any]:
    return {"prompt": f"{number} is the number of this story, which begins on a cold morning when", "max_tokens": tokens, "seed": number}


def write_requests(path: pathlib.Path, count: int, tokens: int) -> None:
    lines = ({"custom_id": str(number), "url": "/v1/completions", "body": completion(number, tokens)} for number in range(count))
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def batch(binary: str, home: pathlib.Path) -> dict[str, Any]:
    limits = [0.8, 0.5, 0.25]
    write_requests(home / "in.jsonl", BATCH_REQUESTS, 32)
    with contextlib.ExitStack() as stack:
        market = Market(binary, str(home), limits)
        stack.callback(market.stop)
        market.run("train --here --data example:stories --layers 4 --width 192 --steps 1 --out model")
        started = time.monotonic()
        market.run("infer --model model --input in.jsonl --out here --here --threads 1")
        here_s = time.monotonic() - started
        started = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            list(pool.map(market.run, (f"infer --model model --input in.jsonl --out {out} --here --threads 1" for out in ("left", "right"))))
        beside_s = time.monotonic() - started
        plan = market.run("infer --model model --input in.jsonl --out paid --machines 3 --plan")
        paid = market.run("infer --model model --input in.jsonl --out paid --machines 3")["market"]
        job = market.run(f"job status {paid['jobs'][0]}")
    seconds = (job["closed_ms"] - job["submitted_ms"]) / 1e3
    return {
        "here_s": round(here_s, 1),
        "beside_s": round(beside_s, 1),
        "seconds": round(seconds, 1),
        "planned_s": plan["expected_s"],
        "speed_used": [round(one_core_s / sum(limits) / seconds, 3) for one_core_s in (here_s, beside_s)],
        "cores_used": round((paid["answering_cpu_us"] + paid["checking_cpu_us"]) / 1e6 / sum(limits) / seconds, 3),
        "verification": round(paid["checking_cpu_us"] / paid["answering_cpu_us"], 4),
        "checks": [paid["equal"], paid["checks"]],
        "hashes": [output_digest(home / name) for name in ("here", "paid")],
    }


def latency(binary: str, home: pathlib.Path) -> dict[str, Any]:
    figures: dict[str, Any] = {"hashes": []}
    with contextlib.ExitStack() as stack:
        market = Market(binary, str(home), [1.0])
        stack.callback(market.stop)
        urls = {"here": stack.enter_context(market.serve("--here --threads 1")), "rented": stack.enter_context(market.serve("--budget 5"))}
        times: dict[str, list[float]] = {name: [] for name in urls}
        texts: dict[str, list[str]] = {name: [] for name in urls}
        for number, (name, url) in itertools.product(range(LATENCY_REQUESTS), urls.items()):
            started = time.monotonic()
            with post(url, {**completion(number, 1), "stream": True}) as response:
                texts[name].append(json.loads(response.readline().removeprefix(b"data: "))["choices"][0]["text"])
                times[name].append(time.monotonic() - started)
                response.read()
        for name in urls:
            figures[f"{name}_ms"] = round(1e3 * statistics.median(times[name]), 1)
            figures["hashes"].append(digest(texts[name]))
    return figures


def throughput(url: str) -> tuple[float, str]:
    """Sends all requests at once, and returns the tokens per second and the hash of the answers."""
    post(url, completion(STAGE_REQUESTS, 1)).read()
    started = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(STAGE_REQUESTS) as pool:
        responses = list(pool.map(lambda number: json.load(post(url, completion(number, 32))), range(STAGE_REQUESTS)))
    tokens = sum(response["usage"]["total_tokens"] for response in responses)
    return round(tokens / (time.monotonic() - started), 1), digest([response["choices"] for response in responses])


def pause_s(market: Market, url: str) -> float:
    """Freezes the second stage during a stream, and returns the longest time between two tokens."""
    response_id = json.load(post(url, completion(0, 1)))["id"]
    machine = json.load(urllib.request.urlopen(f"{url}/receipts/{response_id}"))["sequences"][0]["stages"][1]["machine"]
    times = []
    for line in post(url, {**completion(1, 24), "stream": True}):
        times += [time.monotonic()] if line.strip() else []
        if len(times) == 4:
            market.workers[machine].send_signal(signal.SIGSTOP)
    return round(max(later - earlier for earlier, later in itertools.pairwise(times)), 1)


def stages(binary: str, home: pathlib.Path, model: pathlib.Path | None = None, link_type: type[Link] = Link) -> dict[str, Any]:
    rules = "table inet bench { chain out { type filter hook output priority filter; meta l4proto udp drop; }; }"
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    # Workers try the relay before it has started.
    loop.set_exception_handler(lambda *_: None)
    # A message crosses the link twice: to the relay, and from it.
    link = link_type(loop, "127.0.0.1:7690", 0.01)
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["nft", "delete", "table", "inet", "bench"])
        market = Market(binary, str(home), [0.4] * 5, relay=link.address)
        stack.callback(market.stop)
        market.start(f"relay --listen 127.0.0.1:7690 --cluster {market.address} --output json")
        options = "--budget 20 --replicas 1 --queue 256"
        with market.serve(f"{options} --batch 32", model) as url:
            one, one_hash = throughput(url)
        with market.serve(f"{options} --batch 32 --stages 4", model) as url:
            four, four_hash = throughput(url)
            pause = pause_s(market, url)
    return {"tokens_per_s": [one, four], "speedup": round(four / one, 2), "pause_s": pause, "relayed_bytes": link.carried, "hashes": [one_hash, four_hash]}


def layers(binary: str, home: pathlib.Path) -> dict[str, Any]:
    line = "train --here --data example:stories --layers 24 --width 576 --heads 9 --steps 1 --batch 1 --validation-fraction 0 --out model"
    subprocess.run([binary, *line.split()], cwd=home, check=True, capture_output=True)
    return stages(binary, home, home / "model", SeparateLinks)


def metered(binary: str, home: pathlib.Path) -> dict[str, Any]:
    figures: dict[str, Any] = {"hashes": []}
    with contextlib.ExitStack() as stack:
        market = Market(binary, str(home), [1.0])
        stack.callback(market.stop)
        sale = f'--by-use --allow-unsandboxed --hosts machine=="{next(iter(market.workers))}"'
        listing = market.run(f"catalog publish model {snapshot('135M')} --name m --price 1 --licence Apache-2.0 {sale}")["reference"]
        for name, model in [("own", None), ("listed", listing)] * 2:
            with market.serve("--budget 5", model) as url:
                times = [time.monotonic()]
                responses = []
                for number in range(LATENCY_REQUESTS):
                    responses.append(json.load(post(url, completion(number, 1))))
                    times.append(time.monotonic())
                with concurrent.futures.ThreadPoolExecutor(STAGE_REQUESTS) as pool:
                    responses += map(json.load, pool.map(post, itertools.repeat(url), (completion(number, 32) for number in range(STAGE_REQUESTS))))
                seconds = time.monotonic() - times[-1]
            tokens = [response["usage"]["total_tokens"] for response in responses]
            waits = [1e3 * (end - start) for start, end in itertools.pairwise(times)]
            rate = sum(tokens[LATENCY_REQUESTS:]) / seconds
            figures.setdefault(name, []).append({"first_ms": round(waits[0]), "median_ms": round(statistics.median(waits)), "tokens_per_s": round(rate)})
            billed = market.run(f"job status {market.run('job list')[0]['job']}")["royalties"]["units"] if model else sum(tokens)
            figures["hashes"].append(digest([billed, *(response["choices"] for response in responses)]))
    return figures


def memory(binary: str, home: pathlib.Path) -> dict[str, Any]:
    model = snapshot("360M")
    limit = (model / "model.safetensors").stat().st_size // 3
    write_requests(home / "in.jsonl", 8, 8)
    infer = f"infer --model {model} --input in.jsonl --context 256 --out"
    train = f"train --model {model} --data example:stories --sequence 32 --rank 4 --batch 2 --steps 3 --validation-fraction 0 --seed 1 --out"
    with contextlib.ExitStack() as stack:
        market = Market(binary, str(home), [0.5] * MEMORY_WORKERS, limit)
        stack.callback(market.stop)
        market.run(f"{infer} here --here")
        count = market.run(f"{infer} paid --plan")["stages"]
        paid = market.run(f"{infer} paid")["market"]
        roots = [market.run(f"{train} tuned-here --here --sync step")["root"], market.run(f"{train} tuned --stages {MEMORY_WORKERS}")["root"]]
        survivors = sum(worker.poll() is None for worker in market.workers.values())
    hashes = [digest([output_digest(home / name), root]) for name, root in zip(("here", "paid"), roots, strict=True)]
    return {"limit_bytes": limit, "stages": count, "checks": [paid["equal"], paid["checks"]], "survivors": survivors, "hashes": hashes}


def main() -> None:
    all_cases: list[Callable[[str, pathlib.Path], dict[str, Any]]] = [batch, latency, stages, layers, metered, memory]
    cases = {case.__name__: case for case in all_cases}
    if len(sys.argv) < 3 or not set(sys.argv[2:]) <= set(cases):
        sys.exit(__doc__)
    if IN_NAMESPACE not in os.environ:
        command = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv]
        os.execvpe(command[0], command, {**os.environ, IN_NAMESPACE: "1"})
    agree = True
    for name in sys.argv[2:]:
        with tempfile.TemporaryDirectory() as directory:
            figures = cases[name](os.path.abspath(sys.argv[1]), pathlib.Path(directory))
        agree &= len(set(figures["hashes"])) == 1
        print(json.dumps({"case": name, **figures}), flush=True)
    sys.exit(not agree)


if __name__ == "__main__":
    main()
