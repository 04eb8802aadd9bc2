"""Checks the dashboards and alerts against a real Prometheus that scrapes the compose network, and injects the alerts' faults.

The alerts that need a dishonest party or faulty hardware are tested in cli/tests.
"""

import json
import os
import re
import shutil
import subprocess
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml
from compose_network import COORDINATORS, RULES, TARGETS, WORKERS, Network, query
from docker_daemon import DEPLOY
from waiting import until

SERVICES = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
BOARDS = [json.loads(file.read_text()) for file in sorted(DEPLOY.glob("grafana/dashboards/*.json"))]
PANELS = [target["expr"] for board in BOARDS for panel in board["panels"] for target in panel.get("targets", [])]
COMPLETION = b'{"model": "model", "prompt": "a"}'


def firing() -> set[str]:
    return {of["metric"]["alertname"].removeprefix("MatrixAI") for of in query('ALERTS{alertstate="firing"}')}


@contextmanager
def fires(*alerts: str) -> Iterator[None]:
    """Checks that the alerts are silent before the enclosed fault, and fire after it."""
    until(f"{alerts} are silent", lambda: not firing() & set(alerts))
    yield
    for alert in alerts:
        until(f"{alert} fires", lambda: alert in firing())  # noqa: B023


def fill(disk: Path) -> Path:
    subprocess.run(["fallocate", "--length", str(shutil.disk_usage(disk).free - (1 << 20)), disk / "filler"], check=True)
    subprocess.run(["dd", "if=/dev/zero", f"of={disk}/filler", "oflag=append", "conv=notrunc"], capture_output=True, check=False)
    return disk / "filler"


@pytest.fixture(scope="module")
def key(network: Network) -> str:
    """An API key of the gateway, which has answered a request on a rented worker."""
    network.gateway("train --here --data example:stories --layers 1 --width 32 --heads 2 --inner 64 --steps 1 --out model")
    network.gateway("gateway add --model model --daily-budget 1 --yes")
    key = network.gateway("gateway key add test --admin")
    assert json.loads(network.fetch(7650, "v1/completions", key, COMPLETION))["choices"]
    return key


def test_every_alert_has_a_passing_rule_test_and_a_section_in_the_runbook() -> None:
    subprocess.run(["promtool", "check", "rules", "--lint-fatal", DEPLOY / "prometheus/alerts.yml"], check=True)
    stories = DEPLOY / "prometheus/alerts.test.yml"
    subprocess.run(["promtool", "test", "rules", stories], check=True)
    looks = [look for story in yaml.safe_load(stories.read_text())["tests"] for look in story["alert_rule_test"]]
    assert {look["alertname"] for look in looks if "exp_alerts" in look} == {rule["alert"] for rule in RULES}
    for rule in RULES:
        page, anchor = rule["annotations"]["runbook"].split("#")
        headings = re.findall(r"(?m)^#+ (.*)", (DEPLOY.parent / page).read_text())
        assert anchor in [re.sub(r"[^\w ]", "", text).lower().replace(" ", "-") for text in headings]


def test_grafana_is_given_the_dashboards_and_prometheus() -> None:
    assert [board["uid"] for board in BOARDS] == [f"matrixai-{of}" for of in ("gateways", "jobs", "machines", "market", "network")]
    provider, source = (yaml.safe_load(file.read_text()) for file in sorted(DEPLOY.glob("grafana/provisioning/*/*.yml")))
    assert f"./grafana/dashboards:{provider['providers'][0]['options']['path']}:ro" in SERVICES["grafana"]["volumes"]
    assert urllib.parse.urlsplit(source["datasources"][0]["url"]).hostname in SERVICES


def test_promtool_finds_nothing_in_the_pages(network: Network, key: str) -> None:
    for target in TARGETS:
        name, port = target.split(":")
        address = network.inspect(name)["NetworkSettings"]["Networks"]["matrixai_default"]["IPAddress"]
        options = ["--noproxy", "*", "--resolve", f"{name}:{port}:{address}", "--cacert", str(network.volume("public") / "ca.pem")]
        page = subprocess.check_output(["curl", "-fsS", *options, *["--oauth2-bearer", key] * (name == "gateway"), f"https://{target}/metrics"])
        subprocess.run(["promtool", "check", "metrics"], input=page, check=True)


@pytest.mark.usefixtures("key")
def test_every_metric_in_dashboards_and_alerts_is_exported() -> None:
    expressions = PANELS + [rule["expr"] for rule in RULES]
    named = {found for text in expressions for found in re.findall(r"\b(?:matrixai|process)_\w+(?:{.*?})?", text)}
    assert len(named) > 50
    until("a rate has two samples", lambda: query("rate(matrixai_gateway_tokens_total[1m])"))
    # No call has failed here.
    assert [of for of in sorted(named) if not query(of.replace("Internal|", "Ok|"))] == []
    assert [expression for expression in PANELS if not query(expression)] == []


def test_no_critical_alert_fires_on_a_healthy_network(network: Network) -> None:
    network.wait_until_healthy()
    until("no critical alert is due", lambda: not query('ALERTS{severity="critical"}'))


def test_the_gateways_alerts_fire(network: Network, key: str) -> None:
    def tighten_budget() -> bool:
        """The committed amount falls whenever an idle machine is released and refunded, so the budget has to follow it."""
        committed, budget = (float(query(f"matrixai_gateway_{of}_mai")[0]["value"][1]) for of in ("committed_today", "daily_budget"))
        if committed <= 0.9 * budget:
            print(f"The gateway has committed {committed} of {budget} MAI.")
            network.gateway(f"gateway set model --daily-budget {committed * 1.05:.9f}")
        return "GatewayBudgetLow" in firing()

    def record_usage() -> bool:
        """A full disk still takes the lines that fit into the last page of the usage log."""
        network.fetch(7650, "v1/completions", key, COMPLETION)
        return "GatewayStorageFails" in firing()

    with fires("GatewayBudgetLow"):
        until("the budget is nearly spent", tighten_budget)
    network.gateway("gateway set model --daily-budget 1")
    with fires("GatewayStorageFails"):
        filler = fill(network.volume("gateway"))
        until("a write has failed", record_usage)
    filler.unlink()
    network.gateway("gateway add --here --model model --name local")
    with fires("GatewayDown"):
        network.signal("stop", "gateway")
    assert network.inspect("gateway")["State"]["ExitCode"] == 0
    with fires("GatewayModelUnavailable"):
        shutil.rmtree(network.volume("gateway") / "model")
        network.signal("start", "gateway")


def test_the_alerts_about_resources_fire(network: Network) -> None:
    with fires("DiskLow", "DiskFull"):
        filler = fill(network.volume("coordinator-3"))
    filler.unlink()
    process = network.inspect("worker-1")["State"]["Pid"]
    with fires("FilesLow"):
        limit = len(os.listdir(f"/proc/{process}/fd")) + 2
        subprocess.run(["setpriv", "--reuid=65532", "--regid=65532", "--clear-groups", "prlimit", f"--pid={process}", f"--nofile={limit}:"], check=True)
    network.signal("restart", "worker-1")
    network.cli("artifact put /examples/digits.csv.gz")
    until("the artifact is replicated", lambda: query('matrixai_artifacts_bytes{instance="coordinator-2:7680"} > 50000'))
    with fires("ArtifactsNearlyFull"):
        used = int(query('matrixai_artifacts_bytes{instance="coordinator-2:7680"}')[0]["value"][1])
        network.override["services"]["coordinator-2"] = {"environment": {"MATRIXAI__ARTIFACTS__BYTES_MAX": str(used + used // 20)}}
        network.compose("up", "--detach", "--no-deps", "coordinator-2")
    del network.override["services"]["coordinator-2"]
    network.compose("up", "--detach", "--no-deps", "coordinator-2")


def test_an_expiring_certificate_fires_until_it_is_renewed(network: Network, program: Path) -> None:
    node = network.compose("exec", "-T", "coordinator-1", "matrixai", "coordinator", "key", "--data", "/data/coordinator")
    authority, installed = network.volume("operator") / "certs", network.volume("coordinator-1") / "tls"
    with fires("CertificateExpiring"):
        subprocess.run([program, "certs", "node", node, "--dir", authority, "--host", "coordinator-1,localhost", "--valid", "13d"], check=True)
        for suffix, name in (("key", "key.pem"), ("pem", "cert.pem")):
            (installed / name).write_bytes((authority / f"node-{node[:8]}.{suffix}").read_bytes())
    network.compose("up", "--no-deps", "certificates")
    until("the renewal is loaded", lambda: "CertificateExpiring" not in firing())


def test_the_alerts_about_machines_fire(network: Network) -> None:
    with fires("WorkerDown", "JobsWithoutMachines"):
        network.signal("kill", *WORKERS)
        # The job would otherwise rent the dead machines before the cluster has missed them.
        until("all machines are offline", lambda: query(f'min(matrixai_machines{{status="offline"}}) == {len(WORKERS)}'))
        network.cli("job submit /examples/digits.toml")
    network.signal("start", *WORKERS)


def test_the_alerts_about_coordinators_fire(network: Network) -> None:
    network.wait_until_healthy()
    with fires("LeaderUnsteady"):
        for turn in range(7):
            network.cli(f"cluster transfer-leader {turn % 2 + 1}")
    with fires("CoordinatorDown", "PeerSilent"):
        network.signal("stop", COORDINATORS[0])
    with fires("NoLeader", "LogStands", "LedgerTimeOff", "WorkerDisconnected"):
        network.signal("stop", COORDINATORS[1])
    with fires("CallsFail"):
        network.compose("run", "--detach", "cli", "faucet", "1", "--cluster", f"{COORDINATORS[2]}:7600")
