"""How an executor rents, loses and releases machines."""

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from decimal import Decimal
from pathlib import Path

import pytest
from live import DEADLINE_S, Live, until

import matrixai

ORPHAN = """
import matrixai, sys, time
pool = matrixai.Cluster(sys.argv[1], sys.argv[2]).executor(budget="1")
pool.submit(abs, 1).result()
running = pool.submit(time.sleep, 3600)
print(pool.status().jobs[0], flush=True)
if sys.stdin.readline():
    raise RuntimeError
"""


def has_no_rentals(live: Live) -> bool:
    return bool(live.run("buyer", "order", "list") == {"orders": [], "agreements": []})


def wait_for(path: Path) -> str:
    while not path.exists():
        time.sleep(0.01)
    return os.environ["MATRIXAI_JOB"]


def wait_for_close(address: tuple[str, int]) -> str:
    with socket.create_connection(address) as connection:
        connection.recv(1)
    return os.environ["MATRIXAI_JOB"]


@pytest.fixture
def market(live: Live, buyer: matrixai.Cluster) -> Iterator[matrixai.Cluster]:
    until("both machines are on offer", lambda: len(live.run("buyer", "market", "list")) == 2)
    yield buyer
    until("the rentals have ended", lambda: has_no_rentals(live))


def test_machines_are_rented_while_calls_wait_and_released_when_idle(live: Live, market: matrixai.Cluster) -> None:
    before = Decimal(live.run("buyer", "account", "show")["balance"])
    with market.executor(budget="1", rent=2, idle_timeout=0.5) as pool:
        assert has_no_rentals(live)
        # Renters' tasks see no directory of the test, so a call waits until its connection is closed.
        with socket.create_server(("127.0.0.1", 0)) as server:
            server.settimeout(DEADLINE_S)
            calls = [pool.submit(wait_for_close, server.getsockname()) for _ in range(5)]
            held = [server.accept()[0] for _ in range(4)]
            assert (len(pool.status().jobs), pool.status().waiting) == (2, 1)
            for connection in held:
                connection.close()
            server.accept()[0].close()
        assert len({call.result(DEADLINE_S) for call in calls}) == 2
        until("both are released", lambda: has_no_rentals(live))
        assert pool.submit(abs, -1).result(DEADLINE_S) == 1
    assert 0 < pool.status().cost < 1
    assert before - Decimal(live.run("buyer", "account", "show")["balance"]) == pool.status().cost


def test_nothing_is_rented_without_enough_budget(live: Live, market: matrixai.Cluster) -> None:
    with market.executor() as free, market.executor(budget="0.001") as poor:
        errors = [call.exception(DEADLINE_S) for call in [free.submit(abs, 1), poor.submit(abs, 1)]]
    assert [getattr(error, "code", None) for error in errors] == ["no_machines", "total_too_low"]
    assert "budget" in str(errors[0]) and poor.status().cost == 0


@pytest.mark.parametrize("ending", ["killed", "raises"])
def test_the_rental_ends_with_the_script(live: Live, market: matrixai.Cluster, ending: str) -> None:
    command = [sys.executable, "-c", ORPHAN, live.address, str(live.key("buyer"))]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as script:
        assert script.stdin is not None and script.stdout is not None
        job = market.job(script.stdout.readline().decode().strip())
        assert not has_no_rentals(live)
        if ending == "killed":
            script.kill()
        else:
            script.stdin.write(b"\n")
    job.wait(DEADLINE_S, check=False)


def test_the_calls_of_a_lost_machine_are_repeated_within_a_members_limits(tmp_path: Path, mailbox: Path) -> None:
    with ExitStack() as children:
        live = Live(tmp_path, children)
        live.run("owner", "access", "add", "ann", "--role=submit", "--out=ann.key", "--cores=1")
        pool = children.enter_context(live.cluster("ann").executor())
        children.callback(pool.terminate_workers)
        calls = [pool.submit(wait_for, mailbox / "go") for _ in range(3)]
        until("a call runs", lambda: pool.status().running == 1)
        lost = pool.status().jobs[0]
        live.processes["worker-owner"].send_signal(signal.SIGKILL)
        live.processes["worker-owner"].wait()
        live.add_worker("owner")
        until("another job has the call", lambda: lost not in pool.status().jobs and pool.status().running)
        (mailbox / "go").touch()
        assert lost not in {call.result(DEADLINE_S) for call in calls}
        assert pool.status().workers == 1
