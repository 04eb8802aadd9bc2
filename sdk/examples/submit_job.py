"""Runs a command on a MatrixAI cluster over plain gRPC, and prints its output.

The example needs grpcio, cryptography and stubs generated from proto/. It does not use the `matrixai` package or
program. docs/use/grpc.md shows how to generate the stubs, and explains each step.
"""

import argparse
import hashlib
import itertools
import os
import struct
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import grpc
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from matrixai.v1 import (
    artifacts_pb2,
    artifacts_pb2_grpc,
    cluster_pb2,
    cluster_pb2_grpc,
    jobs_pb2,
    jobs_pb2_grpc,
    ledger_pb2,
    ledger_pb2_grpc,
)

T = TypeVar("T")

# An envelope may expire at most ten minutes after the current ledger time.
ENVELOPE_LIFETIME_MS = 300_000
CALL_TIMEOUT_S = 10
RETRY_TIMEOUT_S = 30
PAUSE_S = 0.2
# FAILED_PRECONDITION means that the coordinator is not the leader.
RETRYABLE = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.FAILED_PRECONDITION,
}


class Connection:
    """A connection to one coordinator at a time, which follows leader redirects and fails over to the others."""

    def __init__(self, addresses: list[str], ca: bytes | None) -> None:
        self.addresses, self.ca = itertools.cycle(addresses), ca
        self.channel = self.dial(next(self.addresses))

    def dial(self, address: str) -> grpc.Channel:
        if self.ca is None:
            return grpc.insecure_channel(address)
        return grpc.secure_channel(address, grpc.ssl_channel_credentials(self.ca))

    def call(self, rpc: Callable[[grpc.Channel], T]) -> T:
        """Repeats an idempotent call until a coordinator answers it."""
        deadline = time.monotonic() + RETRY_TIMEOUT_S
        while True:
            try:
                return rpc(self.channel)
            except grpc.RpcError as error:
                if error.code() not in RETRYABLE or time.monotonic() > deadline:
                    raise
                leaders = [str(value) for key, value in error.trailing_metadata() or () if key == "matrixai-leader"]
            self.channel.close()
            self.channel = self.dial(leaders[0] if leaders else next(self.addresses))
            time.sleep(PAUSE_S)


def sign(key: Ed25519PrivateKey, cluster_id: bytes, now_ms: int, batch: ledger_pb2.Batch) -> ledger_pb2.Envelope:
    """Wraps a batch of commands in a signed envelope."""
    envelope = ledger_pb2.Envelope(
        cluster_id=cluster_id,
        key=key.public_key().public_bytes_raw(),
        method="commands",
        command_id=os.urandom(16),
        expires_ms=now_ms + ENVELOPE_LIFETIME_MS,
        payload=batch.SerializeToString(deterministic=True),
    )
    method = envelope.method.encode()
    signed_parts = [
        b"MatrixAI/envelope/v1\0",
        envelope.cluster_id,
        envelope.key,
        struct.pack("<I", len(method)),
        method,
        envelope.command_id,
        struct.pack("<Q", envelope.expires_ms),
        envelope.payload,
    ]
    envelope.signature = key.sign(b"".join(signed_parts))
    return envelope


def submit(connection: Connection, key: Ed25519PrivateKey, argv: list[str]) -> bytes:
    """Submits a public job with one task for the account's own or rented machines, and returns the job id."""
    status = connection.call(
        lambda channel: cluster_pb2_grpc.ClusterStub(channel).GetStatus(cluster_pb2.GetStatusRequest(), CALL_TIMEOUT_S)
    )
    array = ledger_pb2.SubmitArray(name="grpc-example", tasks=1, program=ledger_pb2.Program(argv=argv))
    batch = ledger_pb2.Batch(commands=[ledger_pb2.Command(submit_array=array)])
    # The envelope is signed once. Every retry carries the same command id, so the job is created at most once.
    request = ledger_pb2.SubmitRequest(envelope=sign(key, status.cluster_id, status.now_ms, batch))
    reply = connection.call(lambda channel: ledger_pb2_grpc.LedgerStub(channel).Submit(request, CALL_TIMEOUT_S))
    outcome = reply.outcomes[0]
    if outcome.code != 0:
        sys.exit(f"refused ({outcome.name}): {outcome.detail}")
    return bytes(outcome.id)


def wait(connection: Connection, job_id: bytes) -> jobs_pb2.Job:
    """Polls the job until it is closed."""
    request = jobs_pb2.GetJobRequest(job=job_id)
    while True:
        job: jobs_pb2.Job = connection.call(
            lambda channel: jobs_pb2_grpc.JobsStub(channel).GetJob(request, CALL_TIMEOUT_S)
        )
        if job.closed:
            return job
        time.sleep(PAUSE_S)


def task_records(channel: grpc.Channel, job_id: bytes) -> list[jobs_pb2.TaskRecord]:
    """Downloads the records of a job's finished tasks, which hold their exit codes and the start of their output."""
    reports = jobs_pb2_grpc.JobsStub(channel).ListReports(jobs_pb2.ListReportsRequest(job=job_id), CALL_TIMEOUT_S)
    records: list[jobs_pb2.TaskRecord] = []
    for sha256 in filter(None, (report.records for report in reports.reports)):
        chunks = artifacts_pb2_grpc.ArtifactsStub(channel).Get(artifacts_pb2.GetRequest(sha256=sha256), CALL_TIMEOUT_S)
        data = b"".join(chunk.data for chunk in chunks)
        if hashlib.sha256(data).digest() != sha256:
            sys.exit("the downloaded task records do not match their hash")
        # One artifact may hold the records of several jobs.
        records += [task for task in jobs_pb2.TaskRecords.FromString(data).tasks if task.job in (b"", job_id)]
    return records


def main() -> int:
    parser = argparse.ArgumentParser(description="Run a command on a MatrixAI cluster over gRPC.")
    parser.add_argument("--cluster", default="127.0.0.1:7600", help="the coordinators, as HOST:PORT,HOST:PORT")
    parser.add_argument("--key", type=Path, default="account.key", help="the account's unencrypted key file")
    parser.add_argument("--tls-ca", type=Path, help="the cluster's CA certificate, if it uses TLS")
    parser.add_argument("command", nargs="+", help="the program to run, and its arguments")
    args = parser.parse_args()
    key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(args.key.read_text()))
    connection = Connection(args.cluster.split(","), args.tls_ca.read_bytes() if args.tls_ca else None)

    job_id = submit(connection, key, args.command)
    print(f"submitted job {job_id.hex()}", file=sys.stderr)
    job = wait(connection, job_id)
    for task in connection.call(lambda channel: task_records(channel, job_id)):
        sys.stdout.buffer.write(task.stdout)
        sys.stderr.buffer.write(task.stderr)
    if job.state != "completed":
        print(f"the job ended as {job.state}: {job.reason}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
