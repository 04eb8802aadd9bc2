"""The plain gRPC example runs against a real cluster, with stubs generated as docs/use/grpc.md describes."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from live import DEADLINE_S, Live

ROOT = Path(__file__).resolve().parents[3]
EXAMPLE = ROOT / "sdk" / "examples" / "submit_job.py"


@pytest.fixture(scope="module")
def stubs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Generates the stubs with the manual's commands."""
    directory = tmp_path_factory.mktemp("grpc")
    shutil.copytree(ROOT / "proto" / "matrixai", directory / "proto" / "matrixai")
    commands = re.findall(r"^\$ (.*\bstubs\b.*)", (ROOT / "docs" / "use" / "grpc.md").read_text(), re.MULTILINE)
    script = "\n".join(command for command in commands if EXAMPLE.name not in command)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.defpath])
    subprocess.run(["sh", "-ec", script], cwd=directory, env={"PATH": path}, timeout=DEADLINE_S, check=True)
    return directory / "stubs"


def run(stubs: Path, address: str, key: Path, *command: str) -> "subprocess.CompletedProcess[str]":
    """Runs the example. Its environment names no proxy, so it connects only to the given address."""
    return subprocess.run(
        [sys.executable, EXAMPLE, f"--cluster={address}", f"--key={key}", "--", *command],
        env={"PYTHONPATH": str(stubs)},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def forward(live: Live, method: str, request: bytes) -> bytes:
    with grpc.insecure_channel(live.address, [("grpc.enable_http_proxy", 0)]) as channel:
        call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/matrixai.v1.{method}")
        return call(request, DEADLINE_S)


@contextmanager
def mock_coordinator(live: Live, submit: Callable[[bytes, grpc.ServicerContext], bytes]) -> Iterator[str]:
    """Serves the real cluster's status and the given `Submit` on loopback, and yields the address."""

    def status(request: bytes, _: grpc.ServicerContext) -> bytes:
        return forward(live, "Cluster/GetStatus", request)

    handlers = [
        grpc.method_handlers_generic_handler(
            f"matrixai.v1.{service}", {method: grpc.unary_unary_rpc_method_handler(handler)}
        )
        for service, method, handler in [("Cluster", "GetStatus", status), ("Ledger", "Submit", submit)]
    ]
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, handlers)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            server.stop(None).wait()


def test_the_example_prints_the_output_of_its_job(live: Live, stubs: Path) -> None:
    done = run(stubs, live.address, live.key("owner"), "sh", "-c", "echo $((6 * 7))")
    assert (done.returncode, done.stdout) == (0, "42\n"), done.stderr


def test_a_failed_job_fails_the_example(live: Live, stubs: Path) -> None:
    done = run(stubs, live.address, live.key("owner"), "sh", "-c", "echo broken >&2; exit 3")
    assert done.returncode == 1
    assert "broken\n" in done.stderr and "the job ended as failed" in done.stderr, done.stderr


def test_a_refusal_is_reported_by_name(live: Live, stubs: Path, tmp_path: Path) -> None:
    key = tmp_path / "without-account.key"
    key.write_text("07" * 32 + "\n")
    done = run(stubs, live.address, key, "true")
    assert done.returncode == 1
    assert done.stderr.startswith("refused (unknown_signer): "), done.stderr


def test_the_example_follows_a_redirect_to_the_leader(live: Live, stubs: Path) -> None:
    def redirect(_: bytes, context: grpc.ServicerContext) -> bytes:
        context.set_trailing_metadata((("matrixai-leader", live.address),))
        context.abort(grpc.StatusCode.FAILED_PRECONDITION, "this coordinator is not the leader")

    with mock_coordinator(live, redirect) as follower:
        done = run(stubs, follower, live.key("owner"), "echo", "redirected")
    assert (done.returncode, done.stdout) == (0, "redirected\n"), done.stderr


def test_a_lost_reply_does_not_submit_the_job_twice(live: Live, stubs: Path) -> None:
    lost_replies: list[bytes] = []

    def lose_reply(request: bytes, context: grpc.ServicerContext) -> bytes:
        lost_replies.append(forward(live, "Ledger/Submit", request))
        context.abort(grpc.StatusCode.UNAVAILABLE, "the connection was lost")

    with mock_coordinator(live, lose_reply) as unreliable:
        done = run(stubs, f"{unreliable},{live.address}", live.key("owner"), "echo", "once")
    assert (done.returncode, done.stdout) == (0, "once\n"), done.stderr
    # The retry returned the job that the first attempt had created.
    [lost_reply], [job] = lost_replies, re.findall(r"submitted job (\w+)", done.stderr)
    assert bytes.fromhex(job) in lost_reply
