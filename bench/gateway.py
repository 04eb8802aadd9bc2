#!/usr/bin/env python3
"""Benchmarks `matrixai gateway`: python3 bench/gateway.py BINARY CASE...

SmolLM2-135M-Instruct must be in the Hugging Face cache. Each case prints one JSON object.

    kills      Four clients use SmolLM2 on rented machines while the gateway is killed ten times. The case reports the time from each kill
               to the next complete answer. The load then continues until the budget is spent, and the ledger gives the account's loss.
    fairness   One key sends a request with 32 tokens of prompt and of answer at a time, to SmolLM2 on the gateway's host. The case compares
               its latency alone with that beside another key's 64 concurrent requests, which mostly generate or mostly read prompts.
    latency    The median time to the first streamed token of SmolLM2 in `serve --here` and in a gateway, which take turns. For a tiny
               model, nearly all of that time is the gateway's own, which includes HTTP.
    memory     The gateway's resident memory during 100,000 requests of two keys to a tiny model.
"""

import contextlib
import http.client
import json
import os
import pathlib
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from inference import snapshot
from language import SlowCluster

BUDGET_MAI = 0.15
KILLS = 10
FLOOD_CLIENTS = 64
MEMORY_REQUESTS = 100_000
TINY = "train --here --data example:stories --layers 1 --width 32 --heads 2 --inner 64 --steps 1 --out tiny"
NO_LIMITS = "--requests-per-minute 1000000000 --tokens-per-day 1000000000000"


class Site:
    """A gateway's directory, and a port that stays the same across restarts."""

    def __init__(self, binary: str, home: str, stack: contextlib.ExitStack) -> None:
        self.binary, self.home, self.stack = binary, home, stack
        self.environment = {**os.environ, "MATRIXAI_GATEWAY_DATA": "site"}
        reservation = stack.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{reservation.getsockname()[1]}"

    def run(self, line: str) -> Any:
        command = [self.binary, *line.split(), "--output", "json"]
        return json.loads(subprocess.check_output(command, cwd=self.home, env=self.environment, stderr=subprocess.DEVNULL).splitlines()[-1])

    def key(self, name: str) -> str:
        return str(self.run(f"gateway key add {name} {NO_LIMITS}")["api_key"])

    def start(self, line: str = "") -> tuple[subprocess.Popen[bytes], str]:
        """Starts the gateway or another server, and returns it with its address."""
        command = [self.binary, *(line or f"gateway --listen {self.address}").split(), "--output", "json"]
        server = self.stack.enter_context(subprocess.Popen(command, cwd=self.home, env=self.environment, stdout=subprocess.PIPE))
        self.stack.callback(server.terminate)
        assert server.stdout
        return server, json.loads(server.stdout.readline())["base_url"].split("/")[2]


class Client:
    """One persistent connection. Its prompts are random, so that no prefix is reused."""

    def __init__(self, address: str, key: str, model: str = "m") -> None:
        self.connection, self.key, self.model = http.client.HTTPConnection(address, timeout=600), key, model

    def send(self, prompt_tokens: int, answer_tokens: int, stream: bool = False) -> http.client.HTTPResponse:
        # The bias keeps an answer from ending early, and the temperature keeps it from repeating itself.
        body = {"model": self.model, "prompt": [random.randrange(100, 250) for _ in range(prompt_tokens)], "max_tokens": answer_tokens,
                "temperature": 2, "logit_bias": {"0": -100, "2": -100}, "stream": stream}
        headers = {"Authorization": f"Bearer {self.key}", "Content-Type": "application/json"}
        self.connection.request("POST", "/v1/completions", json.dumps(body).encode(), headers)
        return self.connection.getresponse()

    def status(self, prompt_tokens: int, answer_tokens: int) -> int:
        """Returns the status of a complete request, or 0 if the connection has failed."""
        try:
            response = self.send(prompt_tokens, answer_tokens)
            response.read()
        except (OSError, http.client.HTTPException):
            self.connection.close()
            return 0
        return response.status

    def seconds(self, prompt_tokens: int, answer_tokens: int) -> float:
        started = time.perf_counter()
        assert self.status(prompt_tokens, answer_tokens) == 200
        return time.perf_counter() - started

    def first_token_ms(self) -> float:
        started = time.perf_counter()
        response = self.send(8, 1, stream=True)
        assert response.readline().startswith(b"data: {")
        elapsed = time.perf_counter() - started
        response.read()
        return 1e3 * elapsed


@contextlib.contextmanager
def load(clients: list[Client], request: Callable[[Client], int]) -> Iterator[list[int]]:
    """Keeps every client busy, and yields the growing list of their statuses."""
    statuses: list[int] = []
    done = threading.Event()

    def repeat(client: Client) -> None:
        while not done.is_set():
            statuses.append(status := request(client))
            done.wait(0 if status == 200 else 0.05)

    threads = [threading.Thread(target=repeat, args=(client,)) for client in clients]
    for thread in threads:
        thread.start()
    try:
        yield statuses
    finally:
        done.set()
        for client in clients:
            with contextlib.suppress(AttributeError, OSError):
                client.connection.sock.shutdown(socket.SHUT_RDWR)
        for thread in threads:
            thread.join()


def kills(site: Site) -> dict[str, Any]:
    cluster = SlowCluster(site.binary, site.home, [0.7, 0.7], throttled=False)
    site.stack.callback(cluster.stop)
    site.environment["MATRIXAI_CLUSTER"] = cluster.address
    before = float(cluster.run("account show")["balance"])
    site.run(f"gateway add --model {snapshot('135M')} --name m --context 128 --daily-budget {BUDGET_MAI} --max-replicas 1 --yes")
    key, (server, address), pauses, times = site.key("team"), site.start(), random.Random(1), []

    def wait_for(status: int, since: int) -> None:
        while status not in statuses[since:]:
            assert 429 not in statuses[since:], "the budget was spent too early"
            time.sleep(0.01)

    with load([Client(address, key) for _ in range(4)], lambda client: client.status(8, 8)) as statuses:
        wait_for(200, 0)
        for _ in range(KILLS):
            time.sleep(pauses.uniform(0, 4))
            killed = time.monotonic()
            server.kill()
            server.wait()
            time.sleep(0.05)
            since, (server, _) = len(statuses), site.start()
            wait_for(200, since)
            times.append(round(time.monotonic() - killed, 1))
        wait_for(429, 0)
    server.terminate()
    server.wait()
    model = site.run("gateway list")["models"][0]
    spent = before - float(cluster.run("account show")["balance"])
    return {"seconds": times, "budget": BUDGET_MAI, "spent": round(spent, 6), "recorded": model["committed_ever"],
            "answers": statuses.count(200), "checks": model["checks"]}


def fairness(site: Site) -> dict[str, Any]:
    site.run(f"gateway add --here --model {snapshot('135M')} --name m")
    light, heavy, (_, address) = site.key("light"), site.key("heavy"), site.start()

    def latencies() -> list[float]:
        client, times = Client(address, light), []
        for _ in range(15):
            # The pause lets the flood return to full batches, for which the next request must wait.
            time.sleep(random.uniform(0.3, 0.6))
            times.append(client.seconds(32, 32))
        return times

    def beside(prompt_tokens: int, answer_tokens: int) -> dict[str, float]:
        with load([Client(address, heavy) for _ in range(FLOOD_CLIENTS)], lambda client: client.status(prompt_tokens, answer_tokens)):
            times = latencies()
        return {"median_ratio": round(statistics.median(times) / idle, 2), "worst_ratio": round(max(times) / idle, 2)}

    idle = statistics.median(latencies())
    return {"idle_s": round(idle, 3), "generating": beside(16, 256), "reading": beside(1024, 4)}


def latency(site: Site) -> dict[str, Any]:
    site.run(TINY)
    site.run(f"gateway add --here --model {snapshot('135M')} --name m")
    site.run("gateway add --here --model tiny --threads 1")
    key, (_, gateway) = site.key("team"), site.start()
    _, direct = site.start(f"serve --here --model {snapshot('135M')} --name m --listen 127.0.0.1:0")
    clients = {"serve_ms": Client(direct, key), "gateway_ms": Client(gateway, key), "tiny_gateway_ms": Client(gateway, key, "tiny")}
    rounds = [[client.first_token_ms() for client in clients.values()] for _ in range(301)]
    return {name: round(statistics.median(times), 2) for name, times in zip(clients, zip(*rounds, strict=True), strict=True)}


def memory(site: Site) -> dict[str, Any]:
    site.run(TINY)
    site.run("gateway add --here --model tiny --name m --threads 1 --kv-cache 16MiB")
    keys, (server, address), resident = [site.key("first"), site.key("second")], site.start(), []
    with load([Client(address, key) for key in keys], lambda client: client.status(20, 2)) as statuses:
        for requests in range(MEMORY_REQUESTS // 10, MEMORY_REQUESTS + 1, MEMORY_REQUESTS // 10):
            while len(statuses) < requests:
                time.sleep(0.05)
            status = pathlib.Path(f"/proc/{server.pid}/status").read_text()
            resident.append(round(int(status.partition("VmRSS:")[2].split()[0]) / 1024, 1))
        assert set(statuses) == {200}
    return {"resident_mib_every_10000": resident}


def main(binary: str, names: list[str]) -> None:
    cases = {case.__name__: case for case in (kills, fairness, latency, memory)}
    for name in names:
        with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as stack:
            print(json.dumps({"case": name, **cases[name](Site(os.path.abspath(binary), home, stack))}), flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2:])
