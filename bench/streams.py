#!/usr/bin/env python3
"""Tests and times `matrixai ssh` between hosts behind different routers: python3 bench/streams.py MATRIXAI

The script must run as root, with iproute2 and nftables. It builds a small internet of network namespaces that has no link to any real network.
Three coordinators with TLS share a public host. There are four machines and four clients, one of each kind:

    open      The host has a public address.
    nat       Its router translates addresses and keeps port numbers where it can.
    random    Its router picks a random port for every flow.
    no-udp    Its router drops UDP.

One line of JSON is printed for each pair, with the median seconds that `ssh -- true` takes, and whether most of a download avoided the relay.
The last lines give the pauses of open shells after failures, and the seconds from `stop` until a shell has ended.
"""

import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any

KINDS = ["open", "nat", "random", "no-udp"]
PUBLIC = "203.0.113"
COORDINATOR_PORTS = [7600, 7601, 7602]
DOWNLOAD_BYTES = 8_000_000
# Hole punching needs the first seconds of a connection.
DOWNLOAD = f"sleep 3; head -c {DOWNLOAD_BYTES} /dev/zero"
REPEATS = 3
TIMEOUT_S = 90


class Internet:
    """Network namespaces around one bridge. Every host's interface is named `wire`."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.last_public = 0
        self.add_namespace("core")
        self.add_bridge("core")

    def on(self, host: str) -> list[str]:
        return ["ip", "netns", "exec", f"streams{os.getpid()}-{host}"]

    def shell(self, host: str, script: str) -> str:
        return subprocess.run([*self.on(host), "sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout

    def add_namespace(self, host: str) -> None:
        subprocess.run(["ip", "netns", "add", self.on(host)[-1]], check=True)
        self.names.append(self.on(host)[-1])
        self.shell(host, "ip link set lo up")

    def add_bridge(self, host: str) -> None:
        self.shell(host, "ip link add switch type bridge; ip link set switch up")

    def attach(self, host: str, to: str, address: str) -> None:
        self.add_namespace(host)
        port = f"port{len(self.names)}"
        self.shell(to, f"ip link add {port} type veth peer name wire netns {self.on(host)[-1]}; ip link set {port} master switch up")
        self.shell(host, f"ip address add {address}/24 dev wire; ip link set wire up")

    def next_public(self) -> str:
        self.last_public += 1
        return f"{PUBLIC}.{self.last_public}"

    def add_host(self, host: str, kind: str) -> None:
        if kind == "open":
            self.attach(host, "core", self.next_public())
            self.shell(host, "ip route add default dev wire")
            return
        router = f"{host}-router"
        self.attach(router, "core", self.next_public())
        self.add_bridge(router)
        home = f"10.0.{self.last_public}"
        # A home router drops unsolicited packets without tracking them. A tracked packet would occupy the port that hole punching needs.
        rules = f"""table ip router {{
            chain out {{ type nat hook postrouting priority srcnat; oifname wire masquerade {"fully-random" if kind == "random" else ""}; }}
            chain own {{ type filter hook input priority filter; iifname wire drop; }}
            chain through {{
                type filter hook forward priority filter; iifname wire ct state new drop; {"meta l4proto udp drop;" if kind == "no-udp" else ""}
            }}
        }}"""
        self.shell(router, f"ip address add {home}.1/24 dev switch; echo 1 > /proc/sys/net/ipv4/ip_forward; echo '{rules}' | nft -f -")
        self.attach(host, router, f"{home}.2")
        self.shell(host, f"ip route add default via {home}.1")

    def change_address(self, host: str) -> None:
        self.shell(f"{host}-router", f"ip -4 address flush dev wire; ip address add {self.next_public()}/24 dev wire")

    def bytes_sent(self, host: str) -> int:
        return int(self.shell(host, "cat /sys/class/net/wire/statistics/tx_bytes"))

    def bytes_received(self, host: str) -> int:
        return int(self.shell(host, "cat /sys/class/net/wire/statistics/rx_bytes"))

    def remove(self) -> None:
        for name in self.names:
            processes = subprocess.run(["ip", "netns", "pids", name], check=True, stdout=subprocess.PIPE, text=True).stdout.split()
            subprocess.run(["kill", "-KILL", *processes], check=False, stderr=subprocess.DEVNULL)
            subprocess.run(["ip", "netns", "delete", name], check=True)


class Network:
    """A cluster whose single account owns every machine."""

    def __init__(self, binary: str, home: pathlib.Path, internet: Internet, coordinator_settings: str = "") -> None:
        (home / "coordinator.toml").write_text(coordinator_settings)
        self.binary, self.home, self.internet = binary, home, internet
        self.addresses = ",".join(f"{PUBLIC}.1:{port}" for port in COORDINATOR_PORTS)
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(home), "MATRIXAI_CLUSTER": self.addresses}
        internet.add_host("hub", "open")
        self.run("hub", "certs ca")
        self.environment["MATRIXAI_TLS_CA"] = str(home / "certs/ca.pem")
        self.coordinators, nodes = {}, ""
        for port in COORDINATOR_PORTS:
            key = self.run("hub", f"coordinator key --data {port}")["node_key"]
            files = self.run("hub", f"certs node {key} --host {PUBLIC}.1")
            self.coordinators[port] = f"coordinator --config coordinator.toml --data {port} --grpc {PUBLIC}.1:{port} --web {PUBLIC}.1:{port + 80}"
            self.coordinators[port] += f" --tls-cert {files['certificate']} --tls-key {files['key']}"
            nodes += f" --node {key}@{PUBLIC}.1:{port}@{PUBLIC}.1:{port + 80}"
        self.processes = {port: self.serve("hub", line)[0] for port, line in self.coordinators.items()}
        self.run("hub", f"cluster init --test --no-measuring --stake 0 --beat-ms 200 --admin {self.run('hub', 'account key --key admin.key')['key']}{nodes}")
        self.run("hub", "account new")

    def start(self, host: str, words: list[str]) -> subprocess.Popen[bytes]:
        with (self.home / f"{host}.log").open("a") as log:
            command = [*self.internet.on(host), self.binary, *words]
            return subprocess.Popen(command, cwd=self.home, env=self.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0)

    def output(self, host: str, words: list[str]) -> bytes:
        process = self.start(host, words)
        output = process.communicate(timeout=TIMEOUT_S)[0]
        if process.returncode:
            sys.exit(f"{words} failed on {host}: {(self.home / f'{host}.log').read_text()[-2000:]}")
        return output

    def run(self, host: str, line: str) -> Any:
        return json.loads(self.output(host, ["--output", "json", *line.split()]).splitlines()[-1])

    def serve(self, host: str, line: str) -> tuple[subprocess.Popen[bytes], Any]:
        process = self.start(host, line.split())
        assert process.stdout
        return process, json.loads(process.stdout.readline())

    def add_machine(self, kind: str) -> None:
        """Starts a worker, and a job named after its kind. Earlier machines are full, so the job runs on this one."""
        self.internet.add_host(f"machine-{kind}", kind)
        (self.home / "worker.toml").write_text("programs = 'owner'\ncores = 1\ndrills = false\n")
        self.serve(f"machine-{kind}", f"worker --data {kind} --owner account.key --config worker.toml --join {self.addresses}")
        self.run("hub", f"run --detach --name {kind} -- sleep 3600")
        self.output("hub", ["ssh", kind, "--", "true"])

    def open_shell(self, client: str, machine: str) -> subprocess.Popen[bytes]:
        shell = self.start(f"client-{client}", ["ssh", machine, "--", "cat"])
        echo_s(shell)
        return shell


def echo_s(shell: subprocess.Popen[bytes]) -> float:
    """Returns the seconds until a shell has echoed a line."""
    assert shell.stdin and shell.stdout
    started = time.monotonic()
    shell.stdin.write(b"hello\n")
    if shell.stdout.readline() != b"hello\n":
        sys.exit("a shell has ended")
    return round(time.monotonic() - started, 2)


def measure_pair(network: Network, client: str, machine: str) -> dict[str, Any]:
    seconds = []
    for _ in range(REPEATS):
        started = time.monotonic()
        network.output(f"client-{client}", ["ssh", machine, "--", "true"])
        seconds.append(time.monotonic() - started)
    # The bytes that the hub sends would include the 8 MiB with which a coordinator measures a new machine's bandwidth.
    before = network.internet.bytes_received("hub")
    if len(network.output(f"client-{client}", ["ssh", machine, "--", DOWNLOAD])) != DOWNLOAD_BYTES:
        sys.exit("a download is incomplete")
    is_direct = network.internet.bytes_received("hub") - before < DOWNLOAD_BYTES / 2
    return {"client": client, "machine": machine, "ssh_s": round(statistics.median(seconds), 2), "direct": is_direct}


def measure_failures(network: Network) -> None:
    shells = {"direct": network.open_shell("nat", "nat"), "relayed": network.open_shell("no-udp", "no-udp")}

    def report(failure: str) -> None:
        print(json.dumps({"failure": failure, "pause_s": {path: echo_s(shell) for path, shell in shells.items()}}), flush=True)

    for side in ["client", "machine"]:
        for kind, path in [("nat", "direct"), ("no-udp", "relayed")]:
            network.internet.change_address(f"{side}-{kind}")
            print(json.dumps({"failure": f"the {side}'s address changes", "pause_s": {path: echo_s(shells[path])}}), flush=True)
    # One of these coordinators is the leader, and one has the relay.
    for port, line in network.coordinators.items():
        network.processes[port].kill()
        network.processes[port].wait()
        report(f"the coordinator on port {port} is killed")
        network.processes[port] = network.serve("hub", line)[0]
    network.run("hub", "stop no-udp")
    stopped = time.monotonic()
    shells["relayed"].wait(TIMEOUT_S)
    print(json.dumps({"access_ends_s": round(time.monotonic() - stopped, 2)}), flush=True)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        internet = Internet()
        try:
            network = Network(os.path.abspath(sys.argv[1]), pathlib.Path(directory), internet)
            for kind in KINDS:
                internet.add_host(f"client-{kind}", kind)
                network.add_machine(kind)
            for client in KINDS:
                for machine in KINDS:
                    print(json.dumps(measure_pair(network, client, machine)), flush=True)
            measure_failures(network)
        finally:
            internet.remove()


if __name__ == "__main__":
    main()
