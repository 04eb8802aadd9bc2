"""The Windows worker does all built-in work with the results of Linux, gets no other work, and survives being killed."""

import json
import random
import re
import subprocess
import urllib.request
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from desktop import OWNER, Pc
from network import Network, until
from programs import DEADLINE_S, Program

# These are the names in `names.c`.
NAMES = ["CON", "nul.txt", "a:b", "A", "a", "dot.", "space ", "what?*"]
INFER = ["infer", "--model=base", "--input=chats.jsonl", "--temperature=1"]
TRAIN = ["train", "--model=base", "--data=chats.jsonl", "--seed=1"]
PAY = ["--budget=10", "--yes"]
TERMINATIONS = 20


class Market:
    """A Windows machine and Linux machines of different owners, which all have deposits and whose pay can be disputed."""

    def __init__(self, start_network: Callable[..., Network], windows: Program, peers: dict[str, Program]) -> None:
        self.network, self.windows = start_network(stake="2", dispute_s="3600"), windows
        # The caches evict every file at once, even while it is mapped.
        (windows.home / "worker.toml").write_text("[artifacts]\nbytes_max = 1\n[models]\nbytes_max = 1\n")
        self.start_pc()
        self.machines = {OWNER: self.pc.machine} | {name: self.network.add_worker(name, of) for name, of in peers.items()}
        self.network.offer(self.machines)

    def start_pc(self) -> None:
        self.pc = Pc(self.network, self.windows, "--metrics=127.0.0.1:0", "--config=worker.toml")

    def only(self, *owners: str) -> str:
        """Waits until the machines of these owners are for rent, and returns a query that selects them."""
        wanted = [self.machines[owner] for owner in owners]
        until("the machines are for rent", lambda: all(of in json.dumps(self.network.run("buyer", "market", "list")) for of in wanted))
        return " || ".join(f'machine == "{of}"' for of in wanted)

    def placement(self, provider: str, verifier: str) -> list[str]:
        return [f"--where={self.only(provider)}", f"--verifiers={self.only(verifier)}", *PAY]

    def assignments(self, series: str) -> float:
        """Returns the sum of the Windows worker's metrics whose name and labels match a pattern."""
        address = json.loads((self.pc.data / "ready.json").read_text())["metrics"]
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/metrics") as page:
            values = re.findall(rf"^matrixai_worker_assignments{series} (\S+)$", page.read().decode(), re.MULTILINE)
        return sum(map(float, values))

    def finished(self, kind: str) -> float:
        return self.assignments(rf'\w*{{kind="{kind}",outcome="done"}}')

    def disputes(self) -> Any:
        return self.network.run("buyer", "dispute", "list")

    def assert_unharmed(self) -> None:
        """Asserts that the Windows machine has been paid for every rental, has lost nothing, and that no money is missing."""
        assert self.pc.ledger_status() != "suspended"
        assert [line for line in self.network.run(OWNER, "account", "statement", "--all") if line["cause"] == "slash"] == []
        rentals = [of for of in self.network.run("buyer", "order", "list", "--all")["agreements"] if of["machine"] == self.pc.machine]
        assert rentals and all(of["closed"] != "proof_rejected" for of in rentals), rentals
        assert any(of["earned"] != "0" for of in rentals), rentals
        assert self.network.run("operator", "account", "list")["conserved"]


@pytest.fixture
def market(start_network: Callable[..., Network], linux: Program, windows: Program) -> Market:
    return Market(start_network, windows, {"first": linux, "second": linux})


def write_module(linux: Program) -> list[str]:
    """Compiles `names.c`, writes its inputs, and returns the command that runs it."""
    source = Path(__file__).with_name("names.c")
    subprocess.run(["clang", "--target=wasm32-wasi", "-O2", source, "-o", linux.home / "names.wasm"], check=True)
    (linux.home / "in").mkdir()
    for name in NAMES:
        (linux.home / "in" / name).write_text(f"<{name}>")
    return ["run", "--wasm=names.wasm", "--input=in", "--keep=out"]


def write_model(linux: Program, width: int = 32, examples: int = 24) -> None:
    chats = ({"prompt": f"What is {number} and one?", "completion": str(number + 1)} for number in range(examples))
    (linux.home / "chats.jsonl").write_text("".join(json.dumps(chat) + "\n" for chat in chats))
    size = ["--layers=2", f"--width={width}", "--vocabulary=257", "--sequence=256", "--steps=2", "--batch=2"]
    linux.json("train", "--here", "--threads=1", "--data=chats.jsonl", "--out=base", *size)


def printed(job: Any) -> list[str]:
    return [task["stdout"] for task in job["results"]]


def answers(directory: Path) -> list[Any]:
    return [json.loads(line)["response"]["body"]["choices"] for line in (directory / "output.jsonl").read_text().splitlines()]


def adapter(directory: Path) -> bytes:
    return (directory / "adapter_model.safetensors").read_bytes()


def test_drilling_measures_the_machine_and_the_market_shows_what_it_runs(network: Network, linux: Program, windows: Program) -> None:
    pc = Pc(network, windows, "--programs=renters", "--containers=renters")
    peer = network.add_worker("peer", linux, "--programs=renters")
    network.offer({OWNER: pc.machine, "peer": peer})
    row = next(row for row in network.market() if row["machine"] == pc.machine)
    assert row["units_accepted"] > 0 and row["units_lost"] == 0, row
    assert (row["programs"], row["features"]["containers"]) == ("none", "none")
    assert "native programs and containers need a worker on Linux" in pc.log()

    table = linux.text(*network.options("buyer"), "market", "list", "--all").splitlines()
    own, other = (next(line for line in table if machine in line) for machine in (pc.machine, peer))
    assert "Windows" in own and "  trainings, inference, wasm  " in own, own
    assert "Windows" not in other and "programs, trainings, inference" in other, other
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{network.web}/") as page:
        listing = next(item for item in page.read().decode().split("<li ") if item.startswith(f'id="m{pc.machine}"'))
    assert "Windows" in listing and "Runs training, inference and WebAssembly modules only" in listing, listing


def test_a_native_program_is_never_placed_on_it(network: Network, linux: Program, windows: Program) -> None:
    pc = Pc(network, windows, "--programs=renters")
    # The second worker belongs to the same account, and has its own data directory.
    whose = [f"--join={network.address}", f"--owner={network.key(OWNER)}"]
    peer = network.serve(linux, "peer", "worker", *whose, "--cores=1", "--programs=owner")["machine"]
    until("both machines are online", lambda: [row["status"] != "offline" for row in network.market()] == [True, True])
    module = network.run(OWNER, *write_module(linux), f'--where=machine == "{pc.machine}"', "--", "1")
    assert [task["machine"] for task in module["results"]] == [pc.machine]

    job = network.run(OWNER, "run", "--tasks=200", "--", "true")
    assert {task["machine"] for task in job["results"]} == {peer}
    assert "a task failed" not in pc.log()


@pytest.mark.parametrize(("provider", "verifier"), [(OWNER, "first"), ("first", OWNER)], ids=["computes", "verifies"])
def test_a_wasi_job_with_names_that_it_cannot_hold(market: Market, linux: Program, provider: str, verifier: str) -> None:
    run = [*write_module(linux), "--tasks=3", "--verify=100%", "--require-check"]
    job = market.network.run("buyer", *run, *market.placement(provider, verifier), "--", "1000")
    assert {task["machine"] for task in job["results"]} == {market.machines[provider]}
    assert job["verification"]["equal"] == job["verification"]["checks"] == 3, job
    assert market.finished("tasks" if provider == OWNER else "check") > 0
    assert all(text.splitlines()[1 : 1 + len(NAMES)] == [f"<{name}>" for name in NAMES] for text in printed(job))

    market.network.run("buyer", "proof", "make", "receipt", f"--job={job['job']}")
    assert linux.json("proof", "verify", "--all", "receipt")["holds"]
    kept = {file.name: file.read_text().splitlines()[-1] for file in (linux.home / "receipt/results/0/files/out").iterdir()}
    assert kept == {name: f"<{name}>" for name in NAMES}
    assert market.disputes() == []
    market.assert_unharmed()


def test_batches_and_stages_have_the_results_of_linux(market: Market, linux: Program) -> None:
    network = market.network
    write_model(linux)
    infer, train = [*INFER, "--max-tokens=16"], [*TRAIN, "--steps=3", "--batch=2"]
    linux.json(*infer, "--here", "--out=here")
    linux.json(*train, "--sync=step", "--here", "--out=adapter")

    def check_batch(out: str, *options: str) -> None:
        checks = network.run("buyer", *infer, f"--out={out}", *options)["market"]
        assert checks["equal"] == checks["checks"] > 0 and checks["rejected"] == [], checks
        assert answers(linux.home / out) == answers(linux.home / "here")
        assert linux.json("proof", "verify", "--all", out)["holds"]

    check_batch("computed", "--machines=1", *market.placement(OWNER, "first"))
    check_batch("verified", "--machines=1", *market.placement("first", OWNER))
    assert market.finished("tasks") > 0 and market.finished("check") > 0

    def in_stages() -> list[str]:
        return ["--stages=2", f"--where={market.only(OWNER, 'first')}", f"--verifiers={market.only('second')}", *PAY]

    check_batch("staged", *in_stages())
    network.run("buyer", *train, "--out=staged-adapter", *in_stages())
    assert adapter(linux.home / "staged-adapter") == adapter(linux.home / "adapter")
    assert market.disputes() == []
    market.assert_unharmed()


@pytest.mark.parametrize("side", ["defender", "challenger"])
def test_it_wins_a_dispute(start_network: Callable[..., Network], linux: Program, windows: Program, side: str) -> None:
    # The liar trains on other batches, because one byte of the domain of their seed is changed.
    patched = linux.home / "liar"
    patched.write_bytes(Path(linux.command[0]).read_bytes().replace(b"MatrixAI/PoT/language/v1", b"MatrixAI/PoT/language/v0"))
    patched.chmod(0o755)
    market = Market(start_network, windows, {"liar": replace(linux, command=[str(patched)])})
    patched.unlink()
    write_model(linux)
    placement = market.placement(*((OWNER, "liar") if side == "defender" else ("liar", OWNER)))
    market.network.run("buyer", *TRAIN, "--steps=4", "--batch=2", "--rounds=2", "--machines=1", "--detach", *placement)

    other = "challenger" if side == "defender" else "defender"

    def decided() -> list[Any]:
        """Leaves out the disputes that end without a game, as the loser's others do."""
        return [of for of in market.disputes() if of["challenger"] and of["rounds"] and of["verdict"] not in (None, "", "dropped")]

    until("a game is decided", decided)
    won = decided()[0]
    assert (won[side]["machine"], won["verdict"], won[other]["convicted"]) == (market.pc.machine, f"{other}_lost", True), won
    assert len(won["rounds"]) > 1, won
    assert "moving in a dispute" in market.pc.log()
    assert market.pc.ledger_status() != "suspended"
    assert market.network.run("buyer", "audit", "dispute", won["id"])["equal"]


def test_forced_terminations_cost_only_the_interrupted_tasks(market: Market, linux: Program) -> None:
    """SIGKILL ends a process under Wine as `TerminateProcess` does: no handler or destructor runs."""
    network, chance = market.network, random.Random(104)
    module = write_module(linux)
    write_model(linux, width=128, examples=120)
    jobs = {
        "wasi": lambda out: [*module, "--tasks=8", "--verify=100%", *market.placement(OWNER, "first"), "--", "15000000"],
        "batch": lambda out: [*INFER, "--max-tokens=200", f"--out={out}", "--machines=1", *market.placement(OWNER, "first")],
        "training": lambda out: [*TRAIN, "--steps=96", "--batch=4", "--rounds=6", f"--out={out}", "--machines=1", *market.placement(OWNER, "first")],
        "rerun": lambda out: [*module, "--tasks=8", "--verify=100%", *market.placement("first", OWNER), "--", "15000000"],
    }

    def terminate_during(client: "subprocess.Popen[bytes]") -> bool:
        """Kills and restarts the worker after it has computed for a random time. Returns False if the job ends first."""

        def is_working() -> bool:
            return market.assignments('{kind="(?:tasks|train|check)"}') > 0

        until("the worker has work", lambda: client.poll() is not None or is_working())
        due_s = market.pc.cpu_s() + chance.uniform(0, 0.5)
        until("the worker has computed", lambda: client.poll() is not None or market.pc.cpu_s() >= due_s and is_working())
        if client.poll() is not None:
            return False
        market.pc.process.kill()
        market.pc.process.wait()
        market.start_pc()
        return True

    def run_job(out: str, command: list[str], terminations_max: int) -> int:
        """Runs a job to its verified result, and returns how often the worker was killed meanwhile."""
        with (linux.home / f"{out}.json").open("wb") as result, (linux.home / f"{out}.log").open("wb") as log:
            client = linux.start("--output=json", *network.options("buyer"), *command, stdin=subprocess.DEVNULL, stdout=result, stderr=log)
        network.children.enter_context(client)
        network.children.callback(client.kill)
        terminations = 0
        while terminations < terminations_max and terminate_during(client):
            terminations += 1
        assert client.wait(DEADLINE_S) == 0, (linux.home / f"{out}.log").read_text()
        if command[0] == "run":
            job = json.loads((linux.home / f"{out}.json").read_text().splitlines()[-1])
            assert job["verification"]["equal"] == 8, job
            network.run("buyer", "proof", "make", out, f"--job={job['job']}")
        assert linux.json("proof", "verify", "--all", out)["holds"]
        return terminations

    for kind, command in jobs.items():
        # A fast machine finishes a job after fewer terminations, and then needs further jobs.
        left, names = TERMINATIONS // len(jobs), iter(f"{kind}-{number}" for number in range(TERMINATIONS))
        while left > 0:
            out = next(names)
            left -= run_job(out, command(out), left)

    assert market.pc.machine == market.machines[OWNER]
    assert market.disputes() == []
    assert "the journal is corrupt" not in market.pc.log()
    market.assert_unharmed()
