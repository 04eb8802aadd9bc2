#!/usr/bin/env python3
"""Measures how commands and rented tasks survive network faults.

    sudo python3 bench/outages.py BINARY [CASE...]

The cases run in parallel, each in network namespaces of its own that have no link to this machine's network. They need iproute2 and nftables.

    address  The buyer's router gets a new outside address. Then the same happens to a worker's router.
    dead     The first coordinator, which is the leader, drops all packets.
    slow     A file is uploaded and downloaded at 2 Mbit/s through queues of two seconds.
    rented   Rented machines lose their link for 8, 20 and 120 s during `run --no-copies`.

The last line is one JSON object. The exit status is 0 if every command resumed within 15 s, no connection broke on the slow link, and every
rented task started once and was not billed for longer than it ran.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import waiting

RECOVERY_S_MAX = 15
OUTAGES_S = (8, 20, 120)
# A rented task runs this much longer than its outage lasts, and a rental is billed for at least a minute.
TASK_MARGIN_S = 15
RENT_S_MIN = 60
# A rental also covers the start of its task and the last report.
BILLING_SLACK_S = 10
TIMEOUT_S = 240
FETCHED_BYTES = 30_000_000
SLOW_BYTES = 5_000_000

Results = dict[str, Any]
until = partial(waiting.until, deadline_s=TIMEOUT_S, pause_s=0.5)


class Network:
    """A public network with coordinators, and home networks behind NAT routers. Each host is a namespace with its own directory."""

    def __init__(self, binary: str, case: str) -> None:
        self.binary, self.prefix = binary, f"outages-{os.getpid()}-{case}"
        # Tasks run as another user and may have a private /tmp, but they must be able to write to this directory.
        self.folder = Path(tempfile.mkdtemp(prefix=f"{self.prefix}-", dir="/var/tmp"))
        self.folder.chmod(0o1777)
        self.hosts: list[str] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        self.addresses: dict[str, str] = {}
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("MATRIXAI_")}

    def close(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        for host in self.hosts:
            namespace = f"{self.prefix}-{host}"
            # The namespace contains only processes that this script started, such as tasks.
            for pid in subprocess.check_output(["ip", "netns", "pids", namespace]).split():
                subprocess.run(["kill", "-KILL", pid], check=False, stderr=subprocess.DEVNULL)
            subprocess.run(["ip", "netns", "del", namespace], check=True)
        shutil.rmtree(self.folder, ignore_errors=True)

    def shell(self, host: str, script: str) -> str:
        return subprocess.check_output(["ip", "netns", "exec", f"{self.prefix}-{host}", "sh", "-ec", script], text=True)

    def add_host(self, host: str, switch: str | None = None, address: str = "") -> None:
        subprocess.run(["ip", "netns", "add", f"{self.prefix}-{host}"], check=True)
        self.hosts.append(host)
        (self.folder / host).mkdir()
        self.shell(host, "ip link set lo up; ip link add lan type bridge; ip link set lan up")
        if switch is not None:
            self.shell(host, f"ip link add eth0 type veth peer name to-{host} netns {self.prefix}-{switch}")
            self.shell(switch, f"ip link set to-{host} master lan up")
            self.shell(host, f"ip addr add {address}/24 dev eth0; ip link set eth0 up")
            self.addresses[host] = address

    def add_public_host(self, host: str) -> None:
        self.add_host(host, "net", f"198.51.100.{len(self.hosts)}")

    def add_home(self, host: str) -> None:
        """Adds a host behind its own router, whose name is the host's name prefixed with `r`."""
        self.add_public_host(f"r{host}")
        self.shell(
            f"r{host}",
            "ip addr add 192.168.1.1/24 dev lan; echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'add table ip home;"
            "add chain ip home out { type nat hook postrouting priority srcnat; };"
            "add rule ip home out oifname eth0 masquerade'",
        )
        self.add_host(host, f"r{host}", "192.168.1.2")
        self.shell(host, "ip route add default via 192.168.1.1")

    def limit_rate(self, home: str, rate: str, queue: str) -> None:
        for host, link in ((f"r{home}", "eth0"), ("net", f"to-r{home}")):
            self.shell(host, f"tc qdisc add dev {link} root tbf rate {rate} burst 64k latency {queue}")

    def change_address(self, home: str) -> None:
        new = 100 + int(self.addresses[f"r{home}"].rsplit(".", 1)[1])
        self.shell(f"r{home}", f"ip -4 addr flush dev eth0; ip addr add 198.51.100.{new}/24 dev eth0")

    def drop_packets(self, host: str) -> None:
        chain = "add chain inet dead {0} {{ type filter hook {0} priority 0; policy drop; }}"
        self.shell(host, f"nft 'add table inet dead; {chain.format('input')}; {chain.format('output')}'")

    def start(self, host: str, name: str, *args: str) -> subprocess.Popen[bytes]:
        """Starts the program on a host. Its output goes to NAME.out and NAME.err in that host's directory."""
        home = self.folder / host
        with open(home / f"{name}.out", "wb") as out, open(home / f"{name}.err", "wb") as err:
            process = subprocess.Popen(
                ["ip", "netns", "exec", f"{self.prefix}-{host}", self.binary, *args],
                cwd=home,
                env={**self.env, "XDG_CACHE_HOME": str(home / "cache")},
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
            )
        self.processes.append(process)
        return process

    def output(self, host: str, name: str) -> str:
        return (self.folder / host / f"{name}.out").read_text()

    def finish(self, host: str, name: str, process: subprocess.Popen[bytes]) -> None:
        if process.wait(TIMEOUT_S) != 0:
            raise RuntimeError(f"{name} failed: {(self.folder / host / f'{name}.err').read_text()}")

    def call(self, host: str, *args: str) -> Any:
        self.finish(host, "call", self.start(host, "call", "--output", "json", *args))
        return json.loads(self.output(host, "call").splitlines()[-1])

    def bootstrap(self, coordinators: int, *options: str) -> None:
        """Starts coordinators c1, c2 and so on with TLS, bootstraps their cluster, and opens the account that commands use by default."""
        self.add_host("net")
        certs = self.folder / "certs"
        self.call("net", "certs", "ca", "--dir", str(certs))
        hosts = [f"c{number + 1}" for number in range(coordinators)]
        for host in hosts:
            self.add_public_host(host)
            key, address = self.call(host, "coordinator", "key", "--data", "data")["node_key"], self.addresses[host]
            made = self.call(host, "certs", "node", key, "--host", address, "--dir", str(certs))
            listen = ["--data", "data", "--grpc", f"{address}:7600", "--web", f"{address}:7680"]
            tls = ["--tls-ca", str(certs / "ca.pem"), "--tls-cert", made["certificate"], "--tls-key", made["key"]]
            self.start(host, "coordinator", "coordinator", *listen, *tls)
        until("the start of the coordinators", lambda: all(self.output(host, "coordinator") for host in hosts))
        self.env["MATRIXAI_CLUSTER"] = ",".join(f"{self.addresses[host]}:7600" for host in hosts)
        self.env["MATRIXAI_TLS_CA"] = str(certs / "ca.pem")
        self.env["MATRIXAI_KEY"] = str(self.folder / "user.key")
        keys = [f"--founding-key={self.folder / host / 'data' / 'founding.key'}" for host in hosts]
        self.call("c1", "cluster", "init", "--test", "--stake", "0", "--key", "operator.key", *keys, *options)
        self.call("c1", "account", "new")

    def start_worker(self, host: str, owner: str, programs: str) -> str:
        """Returns the id of the worker's machine."""
        options = ["--data", "data", "--owner", owner, "--programs", programs, "--cores", "8"]
        self.start(host, "worker", "worker", "--join", self.env["MATRIXAI_CLUSTER"], *options)
        until("the start of a worker", lambda: self.output(host, "worker").endswith("\n"))
        return str(json.loads(self.output(host, "worker").splitlines()[0])["machine"])


def bytes_below(folder: Path) -> int:
    try:
        return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())
    except FileNotFoundError:
        # A file that has just become complete was renamed.
        return bytes_below(folder)


def commands_through(network: Network, fault: Callable[[], None]) -> Results:
    """Returns the longest time for which each command stalled after the fault, in seconds."""
    network.add_home("buyer")
    network.add_home("worker")
    network.start_worker("worker", network.env["MATRIXAI_KEY"], "owner")
    home, go, stop = network.folder / "buyer", network.folder / "go", network.folder / "stop"
    making = f"head -c {FETCHED_BYTES} /dev/urandom >big"
    network.call("c1", "job", "run", "--wait", "--name", "big", "--keep", "big", "--", "sh", "-c", making)
    network.limit_rate("buyer", "20mbit", "100ms")
    ticking = ["--", "sh", "-c", f"until [ -e {stop} ]; do echo tick; sleep 0.5; done"]
    waiting = ["--", "sh", "-c", f"touch {go}.waits; until [ -e {go} ]; do sleep 0.2; done"]
    network.call("c1", "run", "--detach", "--name", "ticking", *ticking)
    running = {
        "run": network.start("buyer", "run", "run", *ticking),
        "logs": network.start("buyer", "logs", "logs", "-f", "ticking"),
        "wait": network.start("buyer", "wait", "job", "run", "--wait", *waiting),
    }
    until("the first output", lambda: network.output("buyer", "run") and network.output("buyer", "logs"))
    until("the start of the waiting task", Path(f"{go}.waits").exists)
    running["fetch"] = network.start("buyer", "fetch", "fetch", "big", "--to", "fetched")
    until("the first fetched bytes", lambda: bytes_below(home / "fetched") > FETCHED_BYTES // 10)

    def progress(name: str) -> int:
        if name == "fetch":
            return bytes_below(home / "fetched")
        return 0 if name == "wait" else len(network.output("buyer", name))

    fault()
    go.touch()
    begun = time.monotonic()
    last = {name: (progress(name), begun) for name in running}
    stalled = dict.fromkeys(running, 0.0)
    while (elapsed := time.monotonic() - begun) < 4 * RECOVERY_S_MAX:
        open_ones = [name for name, process in running.items() if process.poll() is None]
        if not open_ones:
            break
        for name in open_ones:
            stalled[name] = max(stalled[name], time.monotonic() - last[name][1])
            if (now := progress(name)) != last[name][0]:
                last[name] = (now, time.monotonic())
        if elapsed > 1.5 * RECOVERY_S_MAX:
            stop.touch()
        time.sleep(0.1)
    for name, process in running.items():
        if process.poll() is not None:
            network.finish("buyer", name, process)
        else:
            stalled[name] = elapsed
    figures = {f"{name}_s": round(seconds, 1) for name, seconds in stalled.items()}
    return {**figures, "next_ps_s": timed(lambda: network.call("buyer", "ps"))}


def timed(work: Callable[[], Any]) -> float:
    begun = time.monotonic()
    work()
    return round(time.monotonic() - begun, 1)


def address(network: Network) -> tuple[Results, bool]:
    network.bootstrap(3, "--no-measuring")
    figures = commands_through(network, lambda: network.change_address("buyer"))
    network.change_address("worker")
    figures["worker_s"] = timed(lambda: network.call("c1", "run", "--", "echo", "again"))
    return figures, max(figures.values()) <= RECOVERY_S_MAX


def dead(network: Network) -> tuple[Results, bool]:
    network.bootstrap(3, "--no-measuring")
    if network.call("c1", "cluster", "status")["leader"] != 1:
        network.call("c1", "cluster", "transfer-leader", "1", "--key", "operator.key")
    figures = commands_through(network, lambda: network.drop_packets("c1"))
    return figures, max(figures.values()) <= RECOVERY_S_MAX


def slow(network: Network) -> tuple[Results, bool]:
    network.bootstrap(1, "--no-measuring")
    network.add_home("buyer")
    network.limit_rate("buyer", "2mbit", "2s")
    (network.folder / "buyer" / "file").write_bytes(os.urandom(SLOW_BYTES))
    figures: Results = {"upload_s": timed(lambda: network.call("buyer", "artifact", "put", "file"))}
    sha256 = json.loads(network.output("buyer", "call"))["sha256"]
    figures["download_s"] = timed(lambda: network.call("buyer", "artifact", "get", sha256, "--to", "copy"))
    names, values = (line.split() for line in network.shell("buyer", "grep ^Tcp: /proc/net/snmp").splitlines())
    # Each of the two commands opens one connection.
    figures["reconnections"] = int(values[names.index("ActiveOpens")]) - 2
    return figures, figures["reconnections"] == 0


def rented(network: Network) -> tuple[Results, bool]:
    network.bootstrap(1)
    machines = {}
    for outage_s in OUTAGES_S:
        provider, buyer = f"p{outage_s}", f"b{outage_s}"
        network.add_home(provider)
        network.add_public_host(buyer)
        for host in (provider, buyer):
            network.call(host, "account", "new", "--key", "own.key")
        network.call(buyer, "faucet", "50", "--key", "own.key")
        machines[outage_s] = network.start_worker(provider, "own.key", "renters")

    def all_measured() -> bool:
        listed = network.call("c1", "market", "list", "--all")
        settled = [row for row in listed if any(not speed["provisional"] for speed in row["measured"])]
        return len(settled) == len(OUTAGES_S)

    until("the measuring of the machines", all_measured)

    def has_started(outage_s: int, run: subprocess.Popen[bytes]) -> bool:
        return bool(network.output(f"b{outage_s}", "run")) or run.poll() is not None

    def run_through(outage_s: int, run: subprocess.Popen[bytes]) -> Results:
        network.shell(f"rp{outage_s}", f"sleep 3; ip link set eth0 down; sleep {outage_s}; ip link set eth0 up")
        network.finish(f"b{outage_s}", "run", run)
        agreements = network.call(f"b{outage_s}", "order", "list", "--all", "--key", "own.key")["agreements"]
        own = [agreement for agreement in agreements if agreement["machine"] == machines[outage_s]]
        return {
            "starts": network.output(f"b{outage_s}", "run").count("started"),
            "task_s": outage_s + TASK_MARGIN_S,
            "billed_s": round(sum(agreement["online_ms"] for agreement in own) / 1000),
        }

    with ThreadPoolExecutor(len(OUTAGES_S)) as pool:
        results = {}
        # Only one offer is open at a time, so each buyer rents the machine that is meant for that case.
        for outage_s in sorted(OUTAGES_S, reverse=True):
            offer = ["offer", "make", machines[outage_s], "--price", "1", "--key", "own.key"]
            network.call(f"p{outage_s}", *offer)
            task = ["--", "sh", "-c", f"echo started; sleep {outage_s + TASK_MARGIN_S}"]
            options = ["--no-copies", "--budget", "1", "--yes", "--key", "own.key"]
            run = network.start(f"b{outage_s}", "run", "run", *options, *task)
            until("the start of a rented task", partial(has_started, outage_s, run))
            results[outage_s] = pool.submit(run_through, outage_s, run)
        figures = {f"outage_{outage_s}_s": results[outage_s].result() for outage_s in OUTAGES_S}
    holds = all(
        case["starts"] == 1 and 0 < case["billed_s"] <= max(case["task_s"] + BILLING_SLACK_S, RENT_S_MIN)
        for case in figures.values()
    )
    return figures, holds


CASES = {case.__name__: case for case in (address, dead, slow, rented)}


def main() -> int:
    names = sys.argv[2:] or list(CASES)
    if len(sys.argv) < 2 or not set(names) <= set(CASES) or os.geteuid() != 0:
        sys.exit(__doc__)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    networks = {name: Network(os.path.abspath(sys.argv[1]), name) for name in names}

    def attempt(name: str) -> tuple[Results, bool]:
        try:
            figures, holds = CASES[name](networks[name])
        except (OSError, RuntimeError, subprocess.SubprocessError) as error:
            figures, holds = {"error": str(error)}, False
        print(f"{name}: {json.dumps(figures)}", file=sys.stderr)
        return figures, holds

    try:
        results = dict(zip(networks, ThreadPoolExecutor(len(networks)).map(attempt, networks), strict=True))
    finally:
        for network in networks.values():
            network.close()
    print(json.dumps({name: figures for name, (figures, _) in results.items()}))
    return 0 if all(holds for _, holds in results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
