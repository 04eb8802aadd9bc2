"""The Windows worker yields to its owner, and says what sleeping costs.

Wine has no keyboard and never sleeps, so these tests imitate both. A program injects a key and broadcasts the announcements of sleep, and SIGSTOP
and SIGCONT stand for the sleep itself. All clocks advance meanwhile, as the worker's clocks do on a sleeping Windows PC.
"""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import replace

import pytest
from desktop import OWNER, WORK, Desktop, Pc
from network import Network, until
from programs import DEADLINE_S, Program

IDLE_S = 8
USER_IS_ACTIVE = "a user is active on the machine"


def has_tried_to_stay_awake(pc: Pc) -> bool:
    """Wine 8 refuses power requests, which the worker must report."""
    return bool(pc.report()["keeps_awake"]) or "failed to postpone idle sleep" in pc.log()


@pytest.mark.parametrize("name", WORK)
def test_a_key_stops_the_work(start_network: Callable[..., Network], windows: Program, name: str) -> None:
    pc, desktop = WORK[name].running(start_network(**WORK[name].rules), windows, IDLE_S)

    def while_typing(holds: Callable[[], bool]) -> bool:
        desktop.perform("key")
        return holds()

    pressed = time.monotonic()
    until("the machine is offline", lambda: while_typing(lambda: pc.ledger_status() == "offline"))
    until("the worker has stopped computing", lambda: while_typing(lambda: not pc.is_busy()))
    # Work that used the grace period of a pause would run for at least 30 s. `bench/owner.py` measures the actual time.
    assert time.monotonic() - pressed < 25
    assert pc.report()["reason"] == USER_IS_ACTIVE
    pc.await_online()
    if name in ("blocks", "inference", "wasi"):
        pc.await_computing(WORK[name].kind)


def test_the_worker_leaves_before_an_announced_sleep_and_returns_after_it(network: Network, windows: Program) -> None:
    desktop, pc = Desktop(network), Pc(network, windows)
    pc.await_online()
    desktop.perform("suspend")
    until("the machine is offline", lambda: pc.ledger_status() == "offline")
    assert (pc.status()["state"], pc.report()["reason"]) == ("paused", "the machine is going to sleep")
    desktop.perform("resume")
    pc.await_online()


def test_an_imitated_sleep_interrupts_a_rental_and_costs_no_deposit(start_network: Callable[..., Network], windows: Program) -> None:
    network = start_network(dispute_s="3600", stake="1")
    pc = Pc(network, windows, keep_awake_s=7200)
    for account in ("first", "second"):
        network.add_worker(account)
    network.offer({OWNER: pc.machine})
    until("the worker knows that nothing is at stake", lambda: pc.report().get("exposure"))
    assert pc.status()["free"] and not has_tried_to_stay_awake(pc)

    network.run("buyer", "order", "place", "--price=1", "--total=20", "--for=10h", "--away=10s", "--any-programs")
    until("the worker knows of its rental", lambda: pc.report()["exposure"]["rented_until_ms"])
    rented = pc.status()
    assert not rented["free"] and has_tried_to_stay_awake(pc)
    assert rented["free_from_ms"] == rented["exposure"]["rented_until_ms"] + 3_600_000

    def rental() -> dict[str, object]:
        return dict(network.run("buyer", "order", "list", "--all")["agreements"][0])

    pc.process.send_signal(signal.SIGSTOP)
    until("the rental has ended", lambda: rental()["closed"])
    pc.process.send_signal(signal.SIGCONT)
    pc.await_online()
    assert rental()["closed"] == "provider_lost"
    until("the worker knows that its rental has ended", lambda: not pc.report()["exposure"]["rented_until_ms"])
    locked = pc.status()
    assert not locked["free"]
    assert 0 < locked["free_from_ms"] - time.time() * 1000 <= 3_600_000
    assert "A buyer can still challenge" in windows.text("worker", "status", f"--data={windows.path(pc.data)}")
    (machine,) = network.run(OWNER, "machine", "list")
    assert machine["stake"] == "1"

    # `wineboot` sends the messages with which Windows ends a session, and kills nothing.
    subprocess.run(["wineboot", "--end-session"], check=True, timeout=DEADLINE_S)
    assert pc.process.wait(DEADLINE_S) == 0
    assert "going offline while money is at stake" in pc.log()
    stopped = pc.status()
    assert (stopped["state"], stopped["free_from_ms"], stopped["keeps_awake"]) == ("stopped", locked["free_from_ms"], False)


def test_sleep_is_postponed_until_the_pay_is_unlocked(start_network: Callable[..., Network], linux: Program) -> None:
    """This test uses Linux, where a script can stand for the system's inhibitor and show when it runs."""
    network, inhibitor, calls = start_network(dispute_s="15"), linux.home / "systemd-inhibit", linux.home / "calls"
    inhibitor.write_text(f'#!/bin/sh\necho "$$ $1" >> "{calls}"\nexec cat\n')
    inhibitor.chmod(0o755)
    pc = Pc(network, replace(linux, variables={"PATH": f"{linux.home}:{os.environ['PATH']}"}), keep_awake_s=7200)
    for account in ("first", "second"):
        network.add_worker(account)
    network.offer({OWNER: pc.machine})
    assert not calls.exists(), "drilling does not keep the machine awake"

    network.run("buyer", "order", "place", "--price=1", "--total=20", "--for=10h", "--any-programs")
    until("the inhibitor runs", lambda: calls.exists() and calls.read_text() and pc.status()["keeps_awake"])
    (rental,) = network.run("buyer", "order", "list")["agreements"]
    ended = time.monotonic()
    network.run("buyer", "order", "end", rental["agreement"], "--yes")
    until("the machine may sleep", lambda: not pc.report()["keeps_awake"])
    assert time.monotonic() - ended >= 14 and pc.status()["free"]
    pid, kind = calls.read_text().split()
    assert kind == "--what=idle" and not os.path.exists(f"/proc/{pid}")
