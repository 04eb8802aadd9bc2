"""Runs the compose network on Docker: its services work, and it survives the faults of containers and of the daemon."""

import os
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest
from compose_network import COORDINATORS, WORKERS, Network
from docker_daemon import DEPLOY
from waiting import until

PAYEE = "1" * 40


def identity(network: Network) -> tuple[str, list[str]]:
    offers = network.cli("offer list --all")
    return network.cli("cluster status")["cluster_id"], sorted(offer["offer"] for offer in offers)


def leader(network: Network) -> str:
    status = network.cli("cluster status")
    return str(next(node["grpc"] for node in status["nodes"] if node["leader"])).split(":")[0]


def pay(network: Network) -> Any:
    """Commits a command, and returns the balance of the account that it has credited."""
    network.cli(f"account transfer {PAYEE} 1 --open")
    return float(network.cli(f"account show {PAYEE}")["balance"])


def test_it_comes_back_as_the_same_cluster_with_the_same_offers(network: Network) -> None:
    before = identity(network)
    network.compose("stop")
    assert {network.inspect(name)["State"]["ExitCode"] for name in [*COORDINATORS, *WORKERS, "gateway"]} == {0}
    network.compose("down")
    network.compose("up", "--detach")
    network.wait_until_healthy()
    assert identity(network) == before
    assert b"<html" in network.fetch(7680, "")


def test_a_crashed_leader_and_worker_are_restarted(network: Network) -> None:
    paid, crashed = pay(network), [leader(network), "worker-1"]
    # `docker kill` would count as the operator's wish, which the restart policy respects.
    for name in crashed:
        os.kill(network.inspect(name)["State"]["Pid"], signal.SIGKILL)
    assert pay(network) == paid + 1
    until("Docker has restarted both", lambda: all(network.inspect(name)["RestartCount"] for name in crashed))
    network.wait_until_healthy()


def test_a_paused_leader_is_replaced_and_catches_up(network: Network) -> None:
    paid, paused = pay(network), leader(network)
    network.signal("pause", paused)
    assert pay(network) == paid + 1
    network.signal("unpause", paused)
    network.wait_until_healthy()
    assert float(network.cli(f"account show {PAYEE} --cluster {paused}:7600")["balance"]) == paid + 1


def test_disconnected_containers_return_under_each_others_addresses(network: Network) -> None:
    def address(name: str) -> str:
        return str(network.inspect(name)["NetworkSettings"]["Networks"]["matrixai_default"]["IPAddress"])

    paid, names = pay(network), [leader(network), "worker-2"]
    before = sorted(names, key=lambda name: int(address(name).split(".")[-1]))
    addresses = list(map(address, names))
    for name in names:
        network.docker.run("network", "disconnect", "matrixai_default", network.container(name))
    assert pay(network) == paid + 1
    # Docker assigns the lowest free address.
    for name in reversed(before):
        network.docker.run("network", "connect", f"--alias={name}", "matrixai_default", network.container(name))
    assert list(map(address, names)) != addresses
    network.wait_until_healthy()
    assert float(network.cli(f"account show {PAYEE} --cluster {names[0]}:7600")["balance"]) == paid + 1


def test_a_job_survives_a_restart_of_the_daemon(network: Network) -> None:
    before, job = identity(network), network.cli("job submit /examples/digits.toml")["job"]
    until("the job trains", lambda: network.cli(f"job status {job}")["state"] == "training")
    network.docker.stop()
    network.docker.start()
    network.wait_until_healthy()
    assert network.cli(f"job watch {job}")["state"] == "settled"
    assert identity(network) == before


def test_a_lost_volume_is_replaced_and_a_backup_restores_all(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    def voters() -> list[int]:
        return [node["node"] for node in network.cli("cluster status")["nodes"] if node["standing"] != "learner"]

    def operate(line: str) -> None:
        network.compose("run", "--rm", "-T", "operate", *line.split())

    def lose(*names: str) -> None:
        network.signal("stop", *names)
        subprocess.run(["find", *map(network.volume, names), "-mindepth", "1", "-delete"], check=True)

    before = identity(network)
    lose("coordinator-3")
    with monkeypatch.context() as patch:
        patch.setitem(network.docker.env, "MATRIXAI__JOIN", "coordinator-1:7600,coordinator-2:7600")
        network.compose("up", "--detach", "coordinator-3")
    operate("replace 3 coordinator-3")
    until("node 4 has replaced node 3", lambda: voters() == [1, 2, 4])

    paid = pay(network)
    statement = network.cli(f"account statement {PAYEE} --all --cluster coordinator-1:7600")
    operate("backup monday")
    listed = network.compose("run", "--rm", "-T", "tools", "sh", "-c", "busybox tar -C /volumes -c backups operator | busybox tar -t")
    assert {"backups/monday/coordinator-3/node.key", "operator/account.key"} <= set(listed.split())
    pay(network)
    network.compose("stop")
    lose("coordinator-1", "coordinator-2")
    operate("restore monday")
    network.compose("up", "--detach")
    network.wait_until_healthy()
    assert (identity(network), network.cli(f"account statement {PAYEE} --all")) == (before, statement)
    assert pay(network) == paid + 1


def test_a_rolling_upgrade_keeps_the_ledger_and_accepts_commands_throughout(network: Network, folder: Path) -> None:
    previous = os.environ.get("MATRIXAI_PREVIOUS_BIN") or pytest.skip("MATRIXAI_PREVIOUS_BIN must name a binary of the previous release")
    subprocess.run([DEPLOY / "image.sh", previous, folder / "previous.tar"], check=True)
    network.docker.load_archive(folder / "previous.tar", "localhost/previous:latest")
    current_rules = network.cli("cluster status")["rules_version"]
    network.erase()
    services = network.override["services"]
    services |= {name: {"image": "localhost/previous"} for name in [*COORDINATORS, *WORKERS, "found", "offers"]}
    network.compose("up", "--detach")
    network.wait_until_healthy()
    network.cli("faucet 100")
    before, paid = identity(network), pay(network)
    assert network.cli("cluster status")["rules_version"] < current_rules
    for name in [*COORDINATORS, *WORKERS]:
        del services[name]
        network.compose("up", "--detach", "--no-deps", name)
        paid += 1
        assert pay(network) == paid
    network.wait_until_healthy()
    assert (identity(network), network.cli("cluster status")["rules_version"]) == (before, current_rules)
    assert network.cli("job submit /examples/digits.toml --wait")["state"] == "settled"
    network.cli("audit --from genesis")
