"""A Windows PC with its owner at the keyboard, and each kind of built-in work for it. The tests and `bench/owner.py` share them."""

import itertools
import json
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from network import Network, until
from programs import Program

OWNER = "owner"
# A process computes during a window in which it uses more than this share of a core.
WINDOW_S = 0.1
COMPUTING_SHARE = 0.15
# Over two seconds, this share tells an idle worker from a busy one, even if that competes with twenty other processes.
BUSY_SHARE = 0.03
# This is the binary form of `(module (memory (export "memory") 1) (func (export "_start") (loop (br 0))))`.
ENDLESS_MODULE = bytes.fromhex("0061736d01000000 010401600000 03020100 0503010001 0713 02 066d656d6f72790200 065f73746172740000 0a09 01 070003400c000b0b")
BLOCK_RULES = {"emission": "1", "halving_epochs": "1000000", "block_bp": "5000"}


class Desktop:
    """The program of `desktop.c`. It keeps running, so that a command does not include the start of a process."""

    def __init__(self, network: Network) -> None:
        program = network.home / "desktop.exe"
        subprocess.run(["x86_64-w64-mingw32-gcc", Path(__file__).with_name("desktop.c"), "-o", program], check=True)
        self.child = network.children.enter_context(subprocess.Popen(["wine", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

    def perform(self, command: str) -> None:
        assert self.child.stdin is not None and self.child.stdout is not None
        print(command, file=self.child.stdin, flush=True)
        assert self.child.stdout.readline().strip() == command


class Pc:
    """A running worker of the account "owner". Keywords are its settings in the section `[rest]`."""

    def __init__(self, network: Network, program: Program, *options: str, **rest: object) -> None:
        self.network, self.data = network, network.home / f"worker-{OWNER}"
        settings = {f"MATRIXAI__REST__{name.upper()}": str(value) for name, value in rest.items()}
        self.program = replace(program, variables=program.variables | settings)
        self.machine = network.add_worker(OWNER, self.program, "--cpu-limit=1", *options)
        self.process = network.processes[self.data.name]

    def report(self) -> Any:
        """Returns the stored status, which is much quicker than `worker status` under Wine."""
        file = self.data / "status.json"
        return json.loads(file.read_text()) if file.exists() else {}

    def status(self) -> Any:
        return self.program.json("worker", "status", f"--data={self.program.path(self.data)}")

    def ledger_status(self) -> str:
        return next((row["status"] for row in self.network.market() if row["machine"] == self.machine), "offline")

    def await_online(self) -> None:
        until("the machine is online", lambda: self.ledger_status() != "offline")

    def log(self) -> str:
        return self.data.with_suffix(".log").read_text(errors="replace")

    def cpu_s(self) -> float:
        """Reads the CPU clock of the worker's process, as `clock_getcpuclockid` would name it."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def cpu_share(self, observed_s: float) -> float:
        before = self.cpu_s()
        time.sleep(observed_s)
        return (self.cpu_s() - before) / observed_s

    def is_busy(self) -> bool:
        return self.cpu_share(2) > BUSY_SHARE

    def is_computing(self) -> bool:
        return self.cpu_share(WINDOW_S) > COMPUTING_SHARE

    def await_computing(self, kind: str | None) -> None:
        """Waits for the worker to be busy with an assignment of this kind. It must serve metrics."""
        address = json.loads((self.data / "ready.json").read_text())["metrics"]

        def is_assigned() -> bool:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/metrics") as page:
                return kind is None or bool(re.search(rf'^matrixai_worker_assignments{{kind="{kind}"}} [1-9]', page.read().decode(), re.MULTILINE))

        until(f"the worker computes ({kind})", lambda: is_assigned() and self.is_busy() and self.is_busy() and is_assigned())


def in_background(network: Network, account: str, *args: str) -> None:
    """Starts a Linux client, which runs until the network ends."""
    with (network.home / "client.log").open("ab") as log:
        child = network.linux.start(*network.options(account), *args, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    network.children.enter_context(child)
    network.children.callback(child.kill)


def base_model(network: Network) -> str:
    """Returns the option that names a model with random weights, whose forward pass over a full batch takes seconds."""
    lines = (json.dumps({"prompt": f"Count from {number}: " + "and so on " * 40, "completion": "done"}) for number in range(512))
    (network.home / "chats.jsonl").write_text("\n".join(lines) + "\n")
    if not (network.home / "base").exists():
        size = ["--layers=4", "--width=256", "--vocabulary=257", "--sequence=1024", "--steps=1", "--batch=1"]
        network.linux.json("train", "--here", "--threads=1", "--data=chats.jsonl", "--out=base", *size)
    return "--model=base"


def start_drilling(pc: Pc) -> None:
    pc.network.add_worker("peer", None, "--cpu-limit=0.05")
    until("both machines are online", lambda: [row["status"] != "offline" for row in pc.network.market()] == [True, True])
    pc.network.run("operator", "drill", "publish", "fgemm", "1024,1024,1024,256,0", "--units=64", "--redundancy=2")


def start_training(pc: Pc) -> None:
    peers = {account: pc.network.add_worker(account, None, "--cpu-limit=0.2") for account in ("first", "second")}
    pc.network.offer({OWNER: pc.machine, **peers})
    training = ["--data=chats.jsonl", "--steps=200", "--batch=64", "--sync=step", "--machines=3", "--budget=50", "--yes", "--out=adapter"]
    in_background(pc.network, "buyer", "train", base_model(pc.network), *training)


def start_inference(pc: Pc) -> None:
    batch = ["--input=chats.jsonl", "--max-tokens=512", "--temperature=1", "--own-machines", "--out=answers"]
    in_background(pc.network, OWNER, "infer", base_model(pc.network), *batch)


def start_wasi(pc: Pc) -> None:
    (pc.network.home / "endless.wasm").write_bytes(ENDLESS_MODULE)
    in_background(pc.network, OWNER, "run", "--wasm=endless.wasm", "--tasks=64")


@dataclass(frozen=True)
class Work:
    """A kind of built-in work: how it is started, its label in the worker's metrics, and the rules that its network needs."""

    start: Callable[[Pc], None]
    kind: str | None
    rules: dict[str, str]

    def running(self, network: Network, program: Program, idle_s: int) -> tuple[Pc, Desktop]:
        """Returns a PC that computes this work, and pauses for `idle_s` after an input."""
        desktop, pc = Desktop(network), Pc(network, program, "--metrics=127.0.0.1:0", pause_while_used_s=idle_s)
        pc.await_online()
        self.start(pc)
        pc.await_computing(self.kind)
        return pc, desktop


WORK = {
    "drilling": Work(start_drilling, "drill", {}),
    # An idle machine computes its own units for its weight in the election of block writers.
    "blocks": Work(lambda pc: None, None, BLOCK_RULES),
    "training": Work(start_training, "steps", {}),
    "inference": Work(start_inference, "tasks", {}),
    "wasi": Work(start_wasi, "tasks", {}),
}


def seconds_to_stop(pc: Pc, desktop: Desktop, observed_s: float) -> float:
    """Presses a key, and returns the time until the end of the last window in which the worker computes."""
    until("the worker computes without a break", lambda: all(pc.is_computing() for _ in range(3)))
    pressed = time.monotonic()
    desktop.perform("key")
    windows = ((pc.is_computing(), time.monotonic() - pressed) for _ in itertools.count())
    observed = itertools.takewhile(lambda window: window[1] <= observed_s, windows)
    return max((end_s for is_computing, end_s in observed if is_computing), default=WINDOW_S)
