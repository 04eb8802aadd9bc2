#!/usr/bin/env python3
"""Runs SeaweedFS on free loopback ports as a real S3 server for tests and benchmarks.

    python3 .ci/bucket.py DIRECTORY

The server has the bucket `lab`, and checks signatures. Once it accepts objects, this script prints one JSON object with the AWS
variables for it, and with `BUCKET_FILES`, the URL below which objects can be read and written without a signature. The server stops when
standard input closes.
"""

import json
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

KEY, SECRET = "test-access-key", "test-secret-of-the-bucket"
START_S = 180


def reserve_port() -> socket.socket:
    """Binds a free port. With SO_REUSEADDR, the server can listen on it, but no other socket is assigned it."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return reservation


def is_ready(files: str, s3_port: int) -> bool:
    """Returns whether the server can store an object, which needs all its components."""
    try:
        for method, body in (("PUT", bytes(4096)), ("DELETE", None)):
            urllib.request.urlopen(urllib.request.Request(f"{files}/ready", body, method=method), timeout=30).close()
        socket.create_connection(("127.0.0.1", s3_port)).close()
    except OSError:
        return False
    return True


def main() -> None:
    directory = Path(sys.argv[1]).resolve()
    directory.mkdir(parents=True, exist_ok=True)
    identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    reservations = {f"{part}.port{kind}": reserve_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
    ports = {name: reservation.getsockname()[1] for name, reservation in reservations.items()}
    command = ["weed", "server", "-s3", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.config=s3.json"]
    command += ["-s3.port.iceberg=0", "-volume.max=64", "-master.volumeSizeLimitMB=2048", "-master.raftHashicorp", "-master.telemetry=false"]
    command += [f"-{name}={port}" for name, port in ports.items()]
    files = f"http://127.0.0.1:{ports['filer.port']}/buckets/lab"
    with (directory / "log.txt").open("w") as log:
        server = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + START_S
        while not is_ready(files, ports["s3.port"]):
            if server.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"SeaweedFS did not start:\n{(directory / 'log.txt').read_text()[-2000:]}")
            time.sleep(0.1)
        variables = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": "us-east-1", "BUCKET_FILES": files}
        variables["AWS_EC2_METADATA_DISABLED"] = "true"
        print(json.dumps(variables | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3.port']}"}), flush=True)
        sys.stdin.read()
    finally:
        server.kill()
        server.wait()


if __name__ == "__main__":
    main()
