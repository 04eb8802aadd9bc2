#!/usr/bin/env python3
"""Pays tokens into a backed network and withdraws them without pause, under a seeded schedule of faults, and checks that none is lost or doubled.

    python3 bench/reserve_soak.py MATRIXAI [--minutes 30] [--seed 1] [--no-faults] [--out DIRECTORY]

It needs `matrixai-local-chain`, which `deploy/chain/build.sh` installs. Four coordinators, a transaction sender and ethrex run on loopback.
The schedule kills one coordinator, all coordinators or the sender with SIGKILL, or reorganises the chain. The expected balances follow from
the token's finalised transfers alone. The script prints its figures as JSON, and exits with status 1 if one misses its target.
"""

import argparse
import contextlib
import http.client
import json
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import waiting

COORDINATORS, USERS = 4, 4
# Amounts are in the token's smallest units.
TOKEN = 10**6
SWEEP_FEE, SWEEP_MIN, WITHDRAWAL_FEE = TOKEN // 10, TOKEN, TOKEN // 5
CREDIT_S_MAX = 10
COMMAND_TIMEOUT_S = 300
# The time that the network has to finish all payments after the last fault.
SETTLE_S = 300
OBSERVE_INTERVAL_S = 0.2
# The exit status of a command that may or may not have been executed.
UNKNOWN_OUTCOME = 5
# The topic of ERC-20's event Transfer(address,address,uint256).
TRANSFER = "0xddf252ad1be2c89b69c2b068fc378daa952ba7f163c4a11628f55a4df523b3ef"
LOG_BLOCKS, RECENT_BLOCKS = 500, 60
FAULTS = {"kill_coordinator": 4, "kill_sender": 3, "reorganise": 3, "kill_all_coordinators": 1}
# This opener ignores proxies, since every address is on loopback.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def mai(units: int) -> str:
    return f"{units // TOKEN}.{units % TOKEN:06}"


def tokens(amount: str) -> Decimal:
    return Decimal(amount) * TOKEN


class Server:
    """A process that prints a ready line and exits when this script does."""

    def __init__(self, log: Path, command: list[str], stack: contextlib.ExitStack) -> None:
        self.log, self.command = log, [*command, "--exit-with-parent"]
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, cwd=self.log.parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        if not (self.process.stdout and (line := self.process.stdout.readline())):
            raise RuntimeError(f"a process has not started: see {self.log}")
        self.ready = json.loads(line)

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()


class Chain:
    def __init__(self, home: Path, stack: contextlib.ExitStack) -> None:
        program = shutil.which("matrixai-local-chain", path=f"{os.environ['PATH']}:{Path.home()}/.cache/matrixai-ci/bin")
        if not program:
            sys.exit("matrixai-local-chain is not installed: run deploy/chain/build.sh.")
        self.program, self.data = program, str(home / "chain")
        ready = Server(home / "chain.txt", [program, "run", "--data", self.data, "--port", "0", "--finality-blocks", "3"], stack).ready
        self.url, self.token, self.wallets = ready["url"], ready["token"], [wallet["file"] for wallet in ready["wallets"]]

    def call(self, method: str, *params: object) -> Any:
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode()
        with HTTP.open(urllib.request.Request(self.url, body, {"content-type": "application/json"}), timeout=COMMAND_TIMEOUT_S) as reply:
            answer = json.load(reply)
        if "error" in answer:
            raise RuntimeError(f"{method}: {answer['error']}")
        return answer["result"]

    def block(self, tag: str) -> int:
        return int(self.call("eth_getBlockByNumber", tag, False)["number"], 16)

    def logs(self, address: str, topics: list[str], start: int = 1) -> list[dict[str, Any]]:
        """Returns a contract's finalised logs from the block `start` on."""
        last = self.block("finalized")
        ranges = ({"fromBlock": hex(first), "toBlock": hex(min(first + LOG_BLOCKS - 1, last))} for first in range(start, last + 1, LOG_BLOCKS))
        return [log for blocks in ranges for log in self.call("eth_getLogs", {"address": address, "topics": topics, **blocks})]

    def balance(self, address: str) -> int:
        return int(self.call("eth_call", {"to": self.token, "data": f"0x70a08231{address[2:]:0>64}"}, "finalized"), 16)

    def transfer(self, wallet: str, address: str, units: int) -> None:
        """Sends tokens. The outcome is ignored, because a reorganisation can drop a transfer before or after its receipt."""
        command = [self.program, "transfer", "--data", self.data, "--wallet", wallet, address, mai(units)]
        with contextlib.suppress(subprocess.TimeoutExpired):
            subprocess.run(command, capture_output=True, timeout=10, check=False)


class Network:
    """A backed network with the coordinators' default settings."""

    def __init__(self, binary: str, home: Path, chain: Chain, stack: contextlib.ExitStack) -> None:
        self.binary, self.home, node = binary, home, ["--chain-url", chain.url]
        listen = ["--grpc", "127.0.0.1:0", "--web", "127.0.0.1:0"]
        names = [f"coordinator-{number}" for number in range(1, COORDINATORS + 1)]
        self.coordinators = [Server(home / f"{name}.txt", [binary, "coordinator", "--data", name, *listen, *node], stack) for name in names]
        self.addresses = ",".join(server.ready["grpc"] for server in self.coordinators)
        guardian = self.run("reserve wallet guardian.wallet")["address"]
        terms = f"--delay 3s --daily-cap 1000000 --sweep-fee {mai(SWEEP_FEE)} --sweep-min {mai(SWEEP_MIN)} --withdrawal-fee {mai(WITHDRAWAL_FEE)}"
        self.contract = self.run(f"reserve deploy --token {chain.token} --guardian {guardian} {terms}", *node, "--wallet", chain.wallets[0])["contract"]
        admins = " ".join(f"--admin {self.run('account key', key=name)['key']}" for name in ("first", "second"))
        self.run(f"cluster init --reserve {self.contract} --tolerate 1 --admin-threshold 2 {admins}", *node)
        send = [binary, "--output=json", "--cluster", self.addresses, "reserve", "send", *node, "--wallet", chain.wallets[1]]
        self.sender = Server(home / "sender.txt", send, stack)

    def attempt(self, line: str, *last: str, key: str = "first") -> subprocess.CompletedProcess[str]:
        command = [self.binary, "--output=json", f"--cluster={self.addresses}", f"--key={key}.key", *line.split(), *last]
        env = {"PATH": os.environ["PATH"], "HOME": str(self.home)}
        return subprocess.run(command, cwd=self.home, env=env, input="", capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)

    def run(self, line: str, *last: str, key: str = "first") -> Any:
        done = self.attempt(line, *last, key=key)
        if done.returncode:
            raise RuntimeError(f"{line}: {done.stderr[-600:]}")
        return json.loads(done.stdout.splitlines()[-1])

    def reserve(self) -> Any:
        """Returns the reserve as the first coordinator that answers reports it, or None. It starts no process, so it can be polled often."""
        for server in self.coordinators:
            with contextlib.suppress(OSError, ValueError, http.client.HTTPException), HTTP.open(f"http://{server.ready['web']}/api/reserve", timeout=1) as reply:
                return json.load(reply)
        return None


@dataclass
class User:
    name: str
    wallet: str
    address: str
    # Each withdrawal has a receiver of its own, for which this records the amount and the command's exit status.
    withdrawals: dict[str, tuple[int, int]] = field(default_factory=dict)


class Soak:
    def __init__(self, chain: Chain, network: Network, seed: int) -> None:
        self.chain, self.network, self.seed = chain, network, seed
        names = {f"user-{number}": chain.wallets[2 + number] for number in range(USERS)}
        self.users = [User(name, wallet, network.run("account pay-in", key=name)["address"].lower()) for name, wallet in names.items()]
        self.stopping, self.settled = threading.Event(), threading.Event()
        self.faults: Counter[str] = Counter()
        self.violations: list[str] = []
        # The times at which each block was first seen finalised, and at which each event was first seen applied.
        self.finalised_at: list[float] = []
        self.applied_at: list[float] = []

    def violation(self, text: str) -> None:
        if text not in self.violations:
            print(text, file=sys.stderr)
            self.violations.append(text)

    def run(self, minutes: float, has_faults: bool) -> None:
        with ThreadPoolExecutor(USERS + 2) as pool:
            try:
                observers = [pool.submit(self.observe_chain), pool.submit(self.observe_ledger)]
                users = [pool.submit(self.use, user) for user in self.users]
                if has_faults:
                    self.disturb(time.monotonic() + minutes * 60)
                else:
                    time.sleep(minutes * 60)
                self.stopping.set()
                for user in users:
                    user.result()
                self.settle()
            finally:
                self.stopping.set()
                self.settled.set()
            for observer in observers:
                observer.result()

    def use(self, user: User) -> None:
        rng = random.Random(f"{self.seed} {user.name}")
        while not self.stopping.is_set():
            # One transfer in four is too small to be swept alone.
            self.chain.transfer(user.wallet, user.address, rng.randrange(1, SWEEP_MIN if rng.random() < 0.25 else 40 * TOKEN))
            receiver, amount = f"0x{rng.getrandbits(160):040x}", rng.randrange(WITHDRAWAL_FEE + 1, 25 * TOKEN)
            status = self.network.attempt(f"account withdraw {mai(amount)} {receiver} --allow-no-checksum", key=user.name).returncode
            user.withdrawals[receiver] = (amount, status)
            self.stopping.wait(rng.uniform(1, 5))

    def disturb(self, end: float) -> None:
        rng = random.Random(self.seed)
        while time.monotonic() < end:
            time.sleep(rng.uniform(3, 8))
            (fault,) = rng.choices(list(FAULTS), list(FAULTS.values()))
            self.faults[fault] += 1
            print(f"{time.strftime('%T')} {fault}", file=sys.stderr)
            if fault == "reorganise":
                self.chain.call("local_reorganise", None)
                continue
            coordinators = self.network.coordinators
            victims = {"kill_sender": [self.network.sender], "kill_coordinator": [rng.choice(coordinators)]}.get(fault, coordinators)
            for server in victims:
                server.kill()
            time.sleep(rng.uniform(0, 4) if len(victims) == 1 else 0)
            with ThreadPoolExecutor(len(victims)) as starting:
                list(starting.map(Server.start, victims))

    def observe_chain(self) -> None:
        while not self.settled.wait(OBSERVE_INTERVAL_S):
            self.finalised_at += [time.monotonic()] * (self.chain.block("finalized") + 1 - len(self.finalised_at))

    def observe_ledger(self) -> None:
        while not self.settled.wait(OBSERVE_INTERVAL_S):
            if reserve := self.network.reserve():
                self.applied_at += [time.monotonic()] * (reserve["event_count"] + 1 - len(self.applied_at))
                if reserve["halts"] or tokens(reserve["shortfall"]):
                    self.violation(f"the reserve has halted ({reserve['halts']}) with a shortfall of {reserve['shortfall']}")

    def settle(self) -> None:
        """Waits until every transfer is finalised, everything that can be swept is credited, and every withdrawal is paid."""
        last = self.chain.block("latest") + 2

        def is_settled() -> bool:
            if self.chain.block("finalized") < last or any(self.chain.balance(user.address) >= SWEEP_MIN for user in self.users):
                return False
            # Reading all logs would keep the chain node busy, and so delay the last credits.
            recent = self.chain.logs(self.network.contract, [], max(last - RECENT_BLOCKS, 1))
            events, reserve = max((int(log["topics"][1], 16) for log in recent), default=0), self.network.reserve()
            return bool(reserve) and len(self.applied_at) > events and not tokens(reserve["withdrawing"])

        try:
            waiting.until("all payments are complete", is_settled, SETTLE_S, pause_s=1)
        except TimeoutError as error:
            self.violation(str(error))

    def check(self) -> dict[str, Any]:
        """Compares the ledger with the token's transfers, and returns the figures."""
        received: Counter[str] = Counter()
        sweeps: dict[str, list[str]] = {user.address: [] for user in self.users}
        for log in self.chain.logs(self.chain.token, [TRANSFER]):
            source, target = (f"0x{topic[-40:]}" for topic in log["topics"][1:])
            received[target] += int(log["data"], 16)
            sweeps.get(source, []).append(log["transactionHash"])
        owed = sum(self.check_user(user, received, len(sweeps[user.address])) for user in self.users)
        if (held := self.chain.balance(self.network.contract)) != owed:
            self.violation(f"the contract holds {mai(held)}, and the accounts should have {mai(owed)}")
        if (audit := self.network.attempt("audit --from genesis --chain-url", self.chain.url)).returncode:
            self.violation(f"the audit has failed: {audit.stderr[-600:]}")
        swept, waits = {transaction for of_user in sweeps.values() for transaction in of_user}, []
        for log in self.chain.logs(self.network.contract, []):
            if log["transactionHash"] in swept and (number := int(log["topics"][1], 16)) < len(self.applied_at):
                waits.append(self.applied_at[number] - self.finalised_at[min(int(log["blockNumber"], 16), len(self.finalised_at) - 1)])
        paid = sum(receiver in received for user in self.users for receiver in user.withdrawals)
        if not (waits and paid):
            self.violation("the run has completed no pay-in or no withdrawal")
        credit_s = {"median": round(statistics.median(waits or [0]), 2), "max": round(max(waits, default=0), 2)}
        return {"faults": self.faults, "pay_ins": len(swept), "withdrawals": paid, "credit_s": credit_s, "violations": self.violations}

    def check_user(self, user: User, received: Counter[str], sweeps: int) -> int:
        """Checks a user's withdrawals and balance, and returns the balance that the user should have."""
        expected = received[user.address] - self.chain.balance(user.address) - sweeps * SWEEP_FEE
        for receiver, (amount, status) in user.withdrawals.items():
            allowed = {0: [amount - WITHDRAWAL_FEE], UNKNOWN_OUTCOME: [0, amount - WITHDRAWAL_FEE]}.get(status, [0])
            if received[receiver] not in allowed:
                self.violation(f"a withdrawal of {mai(amount)} with the exit status {status} has paid {mai(received[receiver])} to {receiver}")
            expected -= amount if received[receiver] else 0
        if tokens(balance := self.network.run("account show", key=user.name)["balance"]) != expected:
            self.violation(f"{user.name} has {balance} MAI instead of {mai(expected)}")
        return expected


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--no-faults", action="store_true", help="only pay in and withdraw")
    parser.add_argument("--out", type=Path, help="a new directory for the logs")
    args = parser.parse_args()
    home = args.out.resolve() if args.out else Path(tempfile.mkdtemp(prefix="reserve-soak-"))
    home.mkdir(exist_ok=not args.out)
    print(f"The logs are in {home}.", file=sys.stderr)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The copy stays the same when the program is rebuilt between two restarts.
    binary = shutil.copy(args.binary, home / "matrixai")
    with contextlib.ExitStack() as stack:
        chain = Chain(home, stack)
        soak = Soak(chain, Network(str(binary), home, chain, stack), args.seed)
        soak.run(args.minutes, not args.no_faults)
        figures = soak.check()
    print(json.dumps({"minutes": args.minutes, **figures}, indent=1))
    sys.exit(bool(soak.violations) or figures["credit_s"]["max"] > CREDIT_S_MAX)


if __name__ == "__main__":
    main()
