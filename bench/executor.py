#!/usr/bin/env python3
"""Measures Python's executor beside Dask's `distributed` and joblib's `loky`: python3 bench/executor.py MATRIXAI [PART…]

It starts three coordinators and two workers of one core each on loopback, and prints one JSON object. The parts are `calls`,
`search`, `transfers`, `faults` and `vanish`. The script needs the packages matrixai, dask[distributed] and scikit-learn, in a
directory that tasks can read. Under root, they run as the user `nobody`.
"""

import functools
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import distributed
import joblib  # type: ignore[import-untyped]
import matrixai
import numpy
from sklearn.datasets import make_classification  # type: ignore[import-untyped]
from sklearn.ensemble import GradientBoostingClassifier  # type: ignore[import-untyped]
from sklearn.model_selection import GridSearchCV  # type: ignore[import-untyped]

ROUNDS = 3
TIMEOUT_S = 300
VANISHING = """
import matrixai, sys, time
pool = matrixai.Cluster(sys.argv[1], sys.argv[2], program=sys.argv[3]).executor(1)
pool.submit(abs, 1).result()
print(pool.status().jobs[0], flush=True)
pool.submit(time.sleep, 3600).result()
"""


class Network:
    """Three coordinators and two workers, which belong to one account."""

    def __init__(self, binary: str, home: pathlib.Path, stack: ExitStack) -> None:
        self.binary, self.home, self.stack, self.key = binary, home, stack, home / "owner.key"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        nodes = [self.serve(f"coordinator-{index}", "coordinator", "--grpc=127.0.0.1:0", "--web=127.0.0.1:0") for index in range(3)]
        self.addresses = [node["grpc"] for node in nodes]
        self.address = ",".join(self.addresses)
        members = [f"--node={node['node_key']}@{node['grpc']}@{node['web']}" for node in nodes]
        self.run("cluster", "init", "--test", "--stake=0", "--no-measuring", f"--admin={self.run('account', 'key')['key']}", *members)
        for index in range(2):
            self.serve(f"worker-{index}", "worker", f"--join={self.address}", f"--owner={self.key}", "--programs=owner", "--cores=1")
        self.cluster = matrixai.Cluster(self.address, self.key, program=binary)

    def run(self, *words: str) -> Any:
        command = [self.binary, "--output=json", f"--cluster={self.address}", f"--key={self.key}", *words]
        return json.loads(subprocess.run(command, input=b"", stdout=subprocess.PIPE, check=True, timeout=TIMEOUT_S).stdout.splitlines()[-1])

    def serve(self, name: str, *words: str) -> Any:
        command = [self.binary, *words, f"--data={self.home / name}", "--exit-with-parent"]
        child = self.stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
        self.stack.callback(child.kill)
        self.processes[name] = child
        assert child.stdout is not None
        return json.loads(child.stdout.readline())

    def warm_executor(self) -> matrixai.Executor:
        pool = self.cluster.executor()
        while pool.status().workers < 2:
            list(pool.map(time.sleep, [0.2] * 4, timeout=TIMEOUT_S))
        return pool


def seconds(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return time.perf_counter() - started


def trivial(number: int) -> int:
    return number + 1


def calls(network: Network) -> dict[str, float]:
    """Each system is called in its fastest ordinary way. For many calls that is `map` in Dask, and `submit` here."""
    workers = distributed.LocalCluster(n_workers=2, threads_per_worker=1, host="127.0.0.1", dashboard_address=None)
    with workers, distributed.Client(workers) as dask, network.warm_executor() as pool:
        systems: dict[str, tuple[Callable[[], object], Callable[[], object]]] = {
            "": (lambda: pool.submit(trivial, 1).result(), lambda: [one.result() for one in [pool.submit(trivial, n) for n in range(5_000)]]),
            "dask_": (lambda: dask.submit(trivial, 1, pure=False).result(), lambda: dask.gather(dask.map(trivial, range(5_000), pure=False))),
        }
        samples: dict[str, list[float]] = {}
        for _ in range(ROUNDS):
            for name, (one, many) in systems.items():
                samples.setdefault(f"{name}round_trip_ms", []).extend(1e3 * seconds(one) for _ in range(100))
                samples.setdefault(f"{name}calls_per_s", []).append(5_000 / seconds(many))
                # Dask forgets its tasks in the background, which must not slow the next measurement.
                while workers.scheduler.tasks:
                    time.sleep(0.1)
    return {name: statistics.median(values) for name, values in samples.items()}


def search(network: Network) -> dict[str, Any]:
    """Times a search of 20 fits. The first search of each backend includes the start of its interpreters."""
    data = make_classification(2_000, 20, random_state=0)
    times: dict[str, list[float]] = {"matrixai": [], "loky": []}
    scores = []
    for _ in range(ROUNDS):
        for backend, options in {"matrixai": {"cluster": network.cluster, "idle_timeout": 30}, "loky": {}}.items():
            grid = GridSearchCV(GradientBoostingClassifier(random_state=0), {"learning_rate": [0.05, 0.1, 0.2, 0.4]}, n_jobs=2, refit=False)
            with joblib.parallel_config(backend=backend, **options):
                times[backend].append(seconds(functools.partial(grid.fit, *data)))
            scores.append(list(grid.cv_results_["mean_test_score"]))
    return {
        "fit_s": grid.cv_results_["mean_fit_time"].mean(),
        "search_ratio": sum(times["matrixai"]) / sum(times["loky"]),
        "first_search_ratio": times["matrixai"][0] / times["loky"][0],
        "different_scores": sum(one != scores[0] for one in scores),
    }


def transfers(network: Network) -> dict[str, float]:
    def element(array: Any, index: int) -> tuple[float, str]:
        time.sleep(0.1)
        return float(array[index]), os.environ["MATRIXAI_JOB"]

    large = numpy.arange(25_000_000, dtype=numpy.float64)
    with network.warm_executor() as pool:
        results = [one.result() for one in [pool.submit(element, large, index) for index in range(1_000)]]
        assert [value for value, _ in results] == list(range(1_000)) and len({job for _, job in results}) == 2
        return {"transfers": pool.status().shared_bytes / large.nbytes}


def faults(network: Network) -> dict[str, float]:
    def square(number: int) -> int:
        time.sleep(0.002)
        return number * number

    with network.warm_executor() as pool:
        futures = [pool.submit(square, number) for number in range(10_000)]
        for done, victim in [(3_000, "leader"), (5_000, "worker-0")]:
            futures[done].result(TIMEOUT_S)
            if victim == "leader":
                leader = next(node for node in network.run("cluster", "status")["nodes"] if node["leader"])
                victim = f"coordinator-{network.addresses.index(leader['grpc'])}"
            assert not futures[-1].done()
            network.processes[victim].kill()
        return {"wrong_calls": sum(one.exception(TIMEOUT_S) is not None or one.result() != n * n for n, one in enumerate(futures))}


def vanish(network: Network) -> dict[str, float]:
    """Stops a script and its child processes, which to the cluster is a computer that has lost power."""
    with subprocess.Popen([sys.executable, "-c", VANISHING, network.address, str(network.key), network.binary], stdout=subprocess.PIPE) as script:
        assert script.stdout is not None
        job = network.cluster.job(script.stdout.readline().decode().strip())
        children = subprocess.run(["pgrep", "--parent", str(script.pid)], stdout=subprocess.PIPE, check=True).stdout.split()
        processes = [script.pid, *map(int, children)]
        try:
            for process in processes:
                os.kill(process, signal.SIGSTOP)
            return {"vanished_s": seconds(lambda: job.wait(2 * TIMEOUT_S, check=False))}
        finally:
            for process in processes:
                os.kill(process, signal.SIGKILL)


def main() -> None:
    parts = {part.__name__: part for part in (calls, transfers, vanish, faults, search)}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(parts):
        sys.exit(__doc__)
    figures: dict[str, Any] = {}
    for name in sys.argv[2:] or parts:
        with tempfile.TemporaryDirectory() as home, ExitStack() as stack:
            figures |= parts[name](Network(os.path.abspath(sys.argv[1]), pathlib.Path(home), stack))
        print(name, figures, file=sys.stderr)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
