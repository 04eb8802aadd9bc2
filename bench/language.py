#!/usr/bin/env python3
"""Benchmarks language model training on a cluster whose workers each have half a core and a 50 Mbit/s link.

    python3 bench/language.py BINARY [STEPS [ROUNDS]]

The story model trains for STEPS steps on one worker and then on three, in ROUNDS rounds or as many as `train` chooses. A job of 102
short segments then measures the cost of verification. Finally, the script measures the time from `train` to the first step with
SmolLM2-135M-Instruct, which is downloaded to the user's cache beforehand. The last line of output is a JSON object.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from typing import Any

LINK_BYTES_PER_S = 50e6 / 8
# The proxy reads this far ahead of the link, so that a late timer does not leave the link idle.
LINK_BUFFER_S = 0.02
TIMEOUT_S = 180
BATCH = 4
BASE = "HuggingFaceTB/SmolLM2-135M-Instruct"
CACHE = os.environ.get("HF_HUB_CACHE") or os.path.join(os.environ.get("HF_HOME") or os.path.expanduser("~/.cache/huggingface"), "hub")
MODEL = "--data example:stories --layers 3 --width 128 --heads 4 --inner 344 --sequence 64 --learning-rate 0.003"


class Link:
    """A proxy for a local address that limits the rate and adds a delay. All its connections share one rate in each direction."""

    def __init__(self, loop: asyncio.AbstractEventLoop, address: str, delay_s: float) -> None:
        self.delay_s = delay_s
        self.port = int(address.rsplit(":", 1)[1])
        self.free_at = [0.0, 0.0]
        self.carried = [0, 0]
        self.server = asyncio.run_coroutine_threadsafe(asyncio.start_server(self.serve, "127.0.0.1", 0), loop).result()
        self.address = f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.port)
        await asyncio.gather(self.carry(0, reader, far_writer), self.carry(1, far_reader, writer), return_exceptions=True)

    async def carry(self, way: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
        delivering = asyncio.create_task(self.deliver(in_flight, writer))
        try:
            while data := await reader.read(1 << 16):
                self.carried[way] += len(data)
                self.free_at[way] = max(self.free_at[way], time.monotonic()) + len(data) / LINK_BYTES_PER_S
                in_flight.put_nowait((self.free_at[way] + self.delay_s, data))
                await asyncio.sleep(self.free_at[way] - time.monotonic() - LINK_BUFFER_S)
        finally:
            in_flight.put_nowait((0, b""))
            await delivering

    async def deliver(self, in_flight: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter) -> None:
        """Writes each chunk at its arrival time, and closes the connection at the empty chunk that follows the last."""
        try:
            while (chunk := await in_flight.get())[1]:
                await asyncio.sleep(chunk[0] - time.monotonic())
                writer.write(chunk[1])
                await writer.drain()
        finally:
            writer.close()


class SlowCluster:
    """One coordinator and separately owned workers, each behind its own rate-limited link."""

    def __init__(self, binary: str, home: str, limits: Sequence[float] = (0.5, 0.5, 0.5), throttled: bool = True,
                 delay_s: float = 0.0) -> None:
        """`limits` are the workers' CPU limits. If `throttled` is false, the workers connect to the coordinator directly.

        `delay_s` is each link's delay in one direction.
        """
        self.binary, self.home = os.path.abspath(binary), home
        self.children: list[subprocess.Popen[str]] = []
        loop = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever, daemon=True).start()
        ready = self.start("coordinator --data coordinator --grpc 127.0.0.1:0 --web 127.0.0.1:0")
        self.address = ready["grpc"]
        self.links = [Link(loop, self.address, delay_s) for _ in limits]
        self.workers: dict[str, subprocess.Popen[str]] = {}
        addresses = [link.address if throttled else self.address for link in self.links]
        # The address that the coordinator advertises to workers is also rate-limited.
        node = f"{ready['node_key']}@{addresses[0]}@{ready['web']}"
        self.run(f"cluster init --test --stake 0 --beat-ms 500 --admin {self.run('account key')['key']} --node {node}")
        self.run("faucet 100")
        for number, (address, limit) in enumerate(zip(addresses, limits, strict=True)):
            self.run(f"account new --key {number}.key")
            worker = self.start(f"worker --join {address} --data {number} --owner {number}.key --cpu-limit {limit}")
            self.workers[worker["machine"]] = self.children[-1]
            self.until(number + 1, "enrolled")
            self.run(f"offer make {worker['machine']} --price {2 * limit} --key {number}.key")
        self.run(f"drill publish fgemm 512,512,512,34,0 --units {max(6, 4 * len(limits) - 6)}")
        self.until(len(limits), "measured")

    def start(self, line: str) -> Any:
        command = [self.binary, *line.split(), "--exit-with-parent"]
        pipe, nowhere = subprocess.PIPE, subprocess.DEVNULL
        shared = {**os.environ, "MATRIXAI__MODELS__FOLDER": CACHE} if line.startswith("worker") else None
        child = subprocess.Popen(command, cwd=self.home, env=shared, stdin=pipe, stdout=pipe, stderr=nowhere, text=True)
        self.children.append(child)
        assert child.stdout
        return json.loads(child.stdout.readline())

    def stop(self) -> None:
        for child in reversed(self.children):
            child.terminate()
            child.send_signal(signal.SIGCONT)
            child.wait()

    def run(self, line: str) -> Any:
        command = [self.binary, *line.split(), "--output", "json", "--cluster", self.address]
        done = subprocess.run(command, cwd=self.home, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"{line}: {done.stderr}")
        return json.loads(done.stdout)

    def until(self, machines: int, state: str) -> None:
        """Waits until this many machines are enrolled or, if `state` is "measured", have a measured speed."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            rows = self.run("market list --all")
            speeds = [of for row in rows for of in row["measured"] if of["kernel"] == "fgemm" and not of["provisional"]]
            if len(speeds if state == "measured" else rows) == machines:
                return
            time.sleep(0.3)
        sys.exit(f"{machines} machines are not {state} in time")

    def train(self, options: str) -> dict[str, Any]:
        """Trains a model. Returns its throughput between the first and last checkpoint, and the validation loss over time."""
        line = f"train {MODEL} --sync rounds --batch {BATCH} {options}"
        plan = self.run(f"{line} --plan")
        receipt = self.run(line)
        closed = receipt["checkpoints_ms"]
        seconds = [(ms - closed[0]) / 1e3 for ms in closed]
        segments = receipt["rounds"] * receipt["virtual_workers"]
        tokens = segments * receipt["steps_per_round"] * BATCH * plan["tokens"] / plan["examples"]
        training = sum(float(share["paid"]) - float(share["paid_verification"]) for share in receipt["shares"])
        return {
            "segments": segments,
            "replayed": len(receipt["proof"]["replayed"]),
            "tokens_per_s": round(tokens / seconds[-1]),
            "curve": list(zip(seconds, receipt["held_back_losses"], strict=True)),
            "verification": round(float(receipt["escrow"]["paid"]) / training - 1, 3),
        }

    def seconds_to_first_step(self) -> float:
        """Returns the time from the command until the machines have produced checkpoint 0, which opens the first round."""
        line = f"train --model {BASE} --data example:stories --sequence 64 --steps 300 --machines 3 --sync rounds"
        self.run(f"{line} --plan")
        began = time.monotonic()
        job = self.run(f"{line} --detach")["job"]
        while not self.run(f"job status {job}")["checkpoints_ms"]:
            if time.monotonic() - began > TIMEOUT_S:
                sys.exit("the training job did not start in time")
            time.sleep(0.3)
        return round(time.monotonic() - began, 1)


def main() -> None:
    steps = int(sys.argv[2]) if len(sys.argv) > 2 else 1800
    rounds = f"--rounds {int(sys.argv[3])}" if len(sys.argv) > 3 else ""
    with tempfile.TemporaryDirectory() as home:
        cluster = SlowCluster(sys.argv[1], home)
        one, three = (cluster.train(f"--steps {steps} --machines {machines} {rounds}") for machines in (1, 3))
        many = cluster.train(f"--steps {102 * 20} --machines 3 --rounds 34")
        first_step_s = cluster.seconds_to_first_step()
        cluster.stop()
    loss = max(run["curve"][-1][1] for run in (one, three))
    figures = {
        "one": one,
        "three": three,
        "speedup": round(three["tokens_per_s"] / one["tokens_per_s"], 2),
        "same_loss": loss,
        "seconds_to_it": [next(at for at, reached in run["curve"] if reached <= loss) for run in (one, three)],
        "many": {**many, "curve": many["curve"][-1:]},
        "seconds_to_first_step": first_step_s,
        "bytes_up_and_down": [link.carried for link in cluster.links],
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
