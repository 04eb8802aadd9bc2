"""The faults of soak.py. Each is a context manager that injects a fault into one node, and ends it on exit."""

import os
import random
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress

from soak_cluster import DISK_SIZE, Cluster, Node, call, until

Fault = Callable[[Cluster, Node, random.Random], AbstractContextManager[None]]
# A pause gives the running tasks 30 s, and the coordinators need a few more to notice it.
PAUSE_S = 120


def running_pid(node: Node) -> int:
    """Waits until a node runs, and returns its process id. That is never 0, which would name this script's process group."""
    pids: list[int] = []

    def runs() -> int:
        pids.append(node.pid())
        return pids[-1]

    until(f"{node.name} runs", runs)
    return pids[-1]


@contextmanager
def network_of(node: Node) -> Iterator[Callable[[str], object]]:
    """Yields a function that runs a command in a node's network namespace. The open file keeps that alive if the node exits."""
    with open(f"/proc/{running_pid(node)}/ns/net") as namespace:
        yield lambda line: call("nsenter", f"--net=/proc/{os.getpid()}/fd/{namespace.fileno()}", "sh", "-ec", line)


@contextmanager
def dropping(node: Node, incoming: str, outgoing: str) -> Iterator[None]:
    chains = f"chain i {{ type filter hook input priority 0; {incoming} drop; }}; chain o {{ type filter hook output priority 0; {outgoing} drop; }};"
    with network_of(node) as run:
        run(f"nft 'table ip soak {{ {chains} }}'")
        yield
        run("nft delete table ip soak")


@contextmanager
def kill(_: Cluster, node: Node, __: random.Random) -> Iterator[None]:
    os.kill(running_pid(node), signal.SIGKILL)
    yield


@contextmanager
def outage(_: Cluster, node: Node, __: random.Random) -> Iterator[None]:
    call("docker", "stop", "--time=0", node.container)
    yield
    call("docker", "start", node.container)


@contextmanager
def pause(_: Cluster, node: Node, __: random.Random) -> Iterator[None]:
    # Unlike `docker pause`, a signal cannot fail because of a process that the node is just starting.
    pid = running_pid(node)
    os.kill(pid, signal.SIGSTOP)
    yield
    os.kill(pid, signal.SIGCONT)


def isolation(_: Cluster, node: Node, __: random.Random) -> AbstractContextManager[None]:
    return dropping(node, "iifname eth0", "oifname eth0")


def partial_partition(cluster: Cluster, node: Node, draw: random.Random) -> AbstractContextManager[None]:
    peers = ", ".join(peer.address for peer in draw.sample([of for of in cluster.coordinators if of is not node], 2))
    return dropping(node, f"ip saddr {{ {peers} }}", f"ip daddr {{ {peers} }}")


def loss(_: Cluster, node: Node, __: random.Random) -> AbstractContextManager[None]:
    return dropping(node, "iifname eth0 numgen random mod 100 < 15", "oifname eth0 numgen random mod 1 > 0")


@contextmanager
def delay(_: Cluster, node: Node, __: random.Random) -> Iterator[None]:
    """Queues packets for up to half a second behind a slow link. Unlike netem, tbf is in every kernel on which this has to run."""
    with network_of(node) as run:
        run("tc qdisc add dev eth0 root tbf rate 256kbit burst 4kb latency 500ms")
        yield
        run("tc qdisc delete dev eth0 root || true")


@contextmanager
def full_disk(_: Cluster, node: Node, __: random.Random) -> Iterator[None]:
    """Shrinks the node's file system to the size of its contents. The kernel refuses that if they have grown meanwhile."""
    disk = node.home / "disk"
    until(f"the disk of {node.name} is full", lambda: not subprocess.run(["mount", "-o", f"remount,size={shutil.disk_usage(disk).used}", disk], capture_output=True, check=False).returncode)
    yield
    call("mount", "-o", f"remount,size={DISK_SIZE}", disk)


@contextmanager
def clock_jump(_: Cluster, node: Node, draw: random.Random) -> Iterator[None]:
    node.set_clock(draw.choice([-3600, -90, 90, 3600, 86400]))
    yield
    node.set_clock(0)


@contextmanager
def falsified_files(cluster: Cluster, _: Node, __: random.Random) -> Iterator[None]:
    """Changes the first byte of every artifact that the dishonest coordinator stores. Nothing restores them."""
    for path in (cluster.coordinators[-1].home / "disk/data/artifacts").glob("??/*"):
        with suppress(FileNotFoundError), path.open("r+b") as file:
            changed = bytes((byte + 1) % 256 for byte in file.read(1))
            file.seek(0)
            file.write(changed)
    yield


@contextmanager
def paused(cluster: Cluster, node: Node, draw: random.Random, control: Callable[[str], object]) -> Iterator[None]:
    """Pauses a worker as its owner would. `control` runs a subcommand of `matrixai worker` for it. The ledger must notice both changes."""
    control(draw.choice(["pause", "pause --now"]))
    try:
        until(f"{node.name} is offline after `worker pause`", lambda: cluster.machine_status(node) == "offline", deadline_s=PAUSE_S)
        yield
    finally:
        control("resume")
    until(f"{node.name} is online after `worker resume`", lambda: cluster.machine_status(node) != "offline", deadline_s=PAUSE_S)


def owner_pause(cluster: Cluster, node: Node, draw: random.Random) -> AbstractContextManager[None]:
    return paused(cluster, node, draw, lambda line: cluster.run(f"worker {line} --data {node.home}/disk/data", key=node.name))


FAULTS: list[Fault] = [
    kill, outage, pause, isolation, partial_partition, loss, delay, full_disk, clock_jump, falsified_files,
]
WORKER_FAULTS: list[Fault] = [*FAULTS, owner_pause]
# A server whose disk is full re-executes itself.
RESTARTING = [kill, outage, full_disk]
