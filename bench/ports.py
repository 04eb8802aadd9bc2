#!/usr/bin/env python3
"""Measures forwarded ports beside `ssh -L`, and the ledger beside a busy relay: python3 bench/ports.py MATRIXAI [SSHD]

The script needs the same as `streams.py`, whose simulated internet it uses, and OpenSSH's server. The machine has a public address, because `ssh -L`
needs one. One client reaches it directly, and the other is behind a router that drops UDP, so its streams are relayed.

Each line of JSON gives download rates in Mbit/s, first without a limit and then with the machine's uplink limited to 100 Mbit/s. The last line gives
the 99th percentile of the time that `matrixai account transfer` takes, idle and while the relay carries a download over the limited uplink.

CPU time limits the unlimited link. QUIC processes every packet of at most 1,472 bytes in user space, while `ssh -L` leaves packets to the kernel. A
forwarded port is also encrypted by both SSH and QUIC, and passes from the task's SSH server through the worker. On the direct path, encryption and
copies each take about a tenth of the time, and no single copy takes much more than 1 %. The relay adds TLS on both of its connections, and takes about
a quarter. Larger SSH packets, fewer QUIC acknowledgements and a single-threaded worker change the rate by less than it varies between runs.
"""

import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

from streams import PUBLIC, Internet, Network

SOURCE_PORT, SSH_PORT, LOCAL_PORT = 5000, 2222, 5001
SECONDS = 4
TRANSFERS = 300
SOURCE = f"""
import socketserver
class Zeros(socketserver.BaseRequestHandler):
    def handle(self):
        block = bytes(1 << 18)
        while self.request.send(block): pass
socketserver.ThreadingTCPServer(("127.0.0.1", {SOURCE_PORT}), Zeros).serve_forever()
"""
# The first two seconds fill the buffers and are not counted.
SINK = f"""
import socket, sys, time
while (peer := socket.socket()).connect_ex(("127.0.0.1", {LOCAL_PORT})): time.sleep(0.05)
buffer = bytearray(1 << 18)
for seconds in [2, float(sys.argv[1])]:
    received, end = 0, time.monotonic() + seconds
    while time.monotonic() < end: received += peer.recv_into(buffer)
print(received * 8e-6 / seconds)
"""


def start_sink(network: Network, client: str, seconds: float) -> subprocess.Popen[bytes]:
    return subprocess.Popen([*network.internet.on(client), sys.executable, "-c", SINK, str(seconds)], stdout=subprocess.PIPE)


def rate(network: Network, client: str, forwarder: subprocess.Popen[bytes]) -> int:
    """Returns the Mbit/s at which a client downloads through a forwarder, which is then stopped."""
    printed = start_sink(network, client, SECONDS).communicate()[0]
    forwarder.terminate()
    forwarder.wait()
    return round(float(printed))


def forward(network: Network, client: str) -> subprocess.Popen[bytes]:
    return network.start(client, ["port", "source", f"{LOCAL_PORT}:{SOURCE_PORT}"])


def compare(network: Network, client: str, machine_address: str) -> dict[str, object]:
    options = ["-F/dev/null", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oLogLevel=ERROR", f"-i{network.home}/key", f"-p{SSH_PORT}"]
    openssh = [*network.internet.on(client), "ssh", *options, "-N", f"-L{LOCAL_PORT}:127.0.0.1:{SOURCE_PORT}", machine_address]
    baseline, before = rate(network, client, subprocess.Popen(openssh)), network.internet.bytes_sent("hub")
    own = rate(network, client, forward(network, client))
    is_direct = (network.internet.bytes_sent("hub") - before) * 8e-6 < own * SECONDS / 2
    return {"direct": is_direct, "ssh": baseline, "matrixai": own, "ratio": round(own / baseline, 2)}


def transfer_p99_ms(network: Network, to: str) -> float:
    times = []
    for _ in range(TRANSFERS):
        started = time.monotonic()
        network.run("hub", f"account transfer {to} 0.001")
        times.append(time.monotonic() - started)
    return round(statistics.quantiles(times, n=100)[-1] * 1000, 1)


def measure(network: Network, sshd: str) -> None:
    internet, home = network.internet, network.home
    internet.add_host("machine", "open")
    address = f"{PUBLIC}.{internet.last_public}"
    network.serve("machine", f"worker --data machine --owner account.key --programs owner --join {network.addresses}")
    network.output("hub", ["run", "--detach", "--name", "source", "--", "python3", "-c", SOURCE])
    subprocess.run(["ssh-keygen", "-q", "-N", "", "-t", "ed25519", "-f", home / "key"], check=True)
    settings = [f"-oAuthorizedKeysFile={home}/key.pub", "-oStrictModes=no", "-oPidFile=none"]
    # Debian's sshd refuses to start without this directory, which otherwise only its service creates.
    os.makedirs("/run/sshd", mode=0o755, exist_ok=True)
    subprocess.run([*internet.on("machine"), sshd, "-f/dev/null", f"-h{home}/key", f"-p{SSH_PORT}", *settings], check=True)
    clients = {"nat": "client-nat", "no-udp": "client-no-udp"}
    for kind, client in clients.items():
        internet.add_host(client, kind)
    for uplink in ["unlimited", "100mbit"]:
        if uplink != "unlimited":
            internet.shell("machine", f"tc qdisc add dev wire root tbf rate {uplink} burst 128kb latency 50ms")
        for client in clients.values():
            print(json.dumps({"uplink": uplink, **compare(network, client, address)}), flush=True)

    network.run("hub", "faucet 10")
    to = network.run("hub", "account new --key other.key")["account"]
    idle_ms = transfer_p99_ms(network, to)
    forward(network, clients["no-udp"])
    start_sink(network, clients["no-udp"], 3600)
    started, before = time.monotonic(), internet.bytes_sent("hub")
    busy_ms = transfer_p99_ms(network, to)
    relayed = round((internet.bytes_sent("hub") - before) * 8e-6 / (time.monotonic() - started))
    print(json.dumps({"idle_p99_ms": idle_ms, "busy_p99_ms": busy_ms, "relayed": relayed}), flush=True)


def main() -> None:
    sshd = sys.argv[2] if len(sys.argv) == 3 else shutil.which("sshd")
    if len(sys.argv) not in (2, 3) or not sshd:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        internet = Internet()
        try:
            measure(Network(os.path.abspath(sys.argv[1]), pathlib.Path(directory), internet, "[relay]\naccount_mbit_per_s = 30000\n"), sshd)
        finally:
            internet.remove()


if __name__ == "__main__":
    main()
