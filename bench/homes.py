#!/usr/bin/env python3
"""Rents machines across simulated homes and uses real tools on them: python3 bench/homes.py MATRIXAI IMAGE

The script needs the same as `streams.py`, whose simulated internet it uses, and crun, OpenSSH and rsync. IMAGE is an archive from `docker save` with
`sh`, `rsync`, `jupyter server` and `torchrun`.

A buyer behind one router logs in, and runs an all-reduce with Gloo on three machines whose routers are all of different kinds. It then rents a
workspace on one of them, and uses OpenSSH, rsync and Jupyter on it. Each step prints a line of JSON, and any failure ends the script with an error.
"""

import filecmp
import hashlib
import json
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile
import time

from streams import PUBLIC, Internet, Network

HOMES = ["nat", "random", "no-udp"]
TIMEOUT_S = 300
ALL_REDUCE = """
import time, torch, torch.distributed as dist
dist.init_process_group("gloo")
values = torch.full((4 << 20,), dist.get_rank() + 1.0)
dist.barrier()
started = time.monotonic()
dist.all_reduce(values)
print(values.min().item(), values.max().item(), round(time.monotonic() - started, 2))
dist.barrier()
dist.destroy_process_group()
"""
START_KERNEL = """
import json, time, urllib.request
request = urllib.request.Request("http://127.0.0.1:8888/api/kernels?token=secret", b"{}")
for _ in range(300):
    try:
        print(json.load(urllib.request.urlopen(request))["name"])
        break
    except OSError:
        time.sleep(0.2)
"""


class Buyer:
    """A user who has nothing but the program and a login line."""

    def __init__(self, network: Network) -> None:
        self.binary, self.home = network.binary, network.home / "buyer"
        self.home.mkdir()
        network.internet.add_host("buyer", "nat")
        self.prefix = [*network.internet.on("buyer"), "env", "-i", f"PATH={os.environ['PATH']}", f"HOME={self.home}"]

    def run(self, *words: str, typed: str = "") -> str:
        command = [*self.prefix, *words]
        return subprocess.run(command, cwd=self.home, input=typed, stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_S).stdout

    def matrixai(self, line: str, *more: str, typed: str = "") -> str:
        return self.run(self.binary, *line.split(), *more, typed=typed)


def report(step: str, is_right: bool, **figures: float) -> None:
    print(json.dumps({"step": step, "right": is_right, **figures}), flush=True)
    if not is_right:
        sys.exit(1)


def offer_machines(network: Network) -> None:
    (network.home / "worker.toml").write_text("cores = 1\n[containers]\nwhose = 'renters'\n")
    machines = []
    for kind in HOMES:
        network.internet.add_host(kind, kind)
        machines.append(network.serve(kind, f"worker --data {kind} --owner {kind}.key --config worker.toml --join {network.addresses}")[1]["machine"])

    def is_measured() -> bool:
        listed = network.run("hub", "market list --all")
        return sum(any(speed["kernel"] == "fgemm" and not speed["provisional"] for speed in machine["measured"]) for machine in listed) == len(HOMES)

    while not is_measured():
        network.run("hub", "drill publish fgemm 384,384,384,4,0 --units 3 --key admin.key")
        time.sleep(1)
    for kind, machine in zip(HOMES, machines, strict=True):
        network.run("hub", f"offer make {machine} --price 0.5 --key {kind}.key")


def use_workspace(buyer: Buyer, image: str) -> None:
    report("rent", buyer.matrixai(f"rent --name box --image {image}", typed="echo ready") == "ready\n")
    (buyer.home / "config").write_text(buyer.matrixai("ssh --config box"))
    report("OpenSSH", buyer.run("ssh", "-F", "config", "box", "pwd") == "/work\n")
    (buyer.home / "sent").write_bytes(os.urandom(8 << 20))
    for source, target in [("sent", "box:copy"), ("box:copy", "received")]:
        buyer.run("rsync", "-e", "ssh -F config", source, target)
    report("rsync", filecmp.cmp(buyer.home / "sent", buyer.home / "received", shallow=False))
    buyer.matrixai("ssh box --", "jupyter server --allow-root --IdentityProvider.token=secret > log 2>&1 < /dev/null &")
    with subprocess.Popen([*buyer.prefix, buyer.binary, "port", "box", "8888"], stdout=subprocess.DEVNULL) as port:
        kernel = buyer.run(sys.executable, "-c", START_KERNEL)
        port.terminate()
    report("Jupyter", kernel == "python3\n")
    buyer.matrixai("stop box")


def run_gang(buyer: Buyer, image: str) -> None:
    (buyer.home / "reduce.py").write_text(ALL_REDUCE)
    printed = buyer.matrixai(f"run --gang --tasks 3 --rent 3 --budget 3 --no-folder --input reduce.py --image {image} -- torchrun reduce.py")
    rows = [line.split() for line in printed.splitlines()]
    report("torchrun", [row[:2] for row in rows] == [["6.0", "6.0"]] * 3, all_reduce_of_16_mib_s=max(float(row[2]) for row in rows))


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binary, image = map(os.path.abspath, sys.argv[1:])
    with tempfile.TemporaryDirectory() as directory:
        internet = Internet()
        try:
            network = Network(binary, pathlib.Path(directory), internet)
            for kind in HOMES:
                network.run("hub", f"account new --key {kind}.key")
            offer_machines(network)
            buyer = Buyer(network)
            fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert((network.home / "certs/ca.pem").read_text())).hexdigest()
            buyer.matrixai(f"login {PUBLIC}.1:7600#{fingerprint}")
            buyer.matrixai("faucet 20")
            # After the gang, every machine has the image.
            run_gang(buyer, image)
            started = time.monotonic()
            answered = buyer.matrixai(f"rent --name timed --image {image}", typed="echo ready")
            report("rent with a cached image", answered == "ready\n", seconds=round(time.monotonic() - started, 2))
            buyer.matrixai("stop timed")
            use_workspace(buyer, image)
        finally:
            internet.remove()


if __name__ == "__main__":
    main()
