"""Runs the compose cluster: it bootstraps, Prometheus scrapes it, and dashboards and alerts find their metrics."""

import json
import re
import ssl
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

import pytest
import yaml
from engine import DEADLINE_S, USER, Container, Engine, until

DEPLOY = Path(__file__).parents[1]
SERVICES: dict[str, Any] = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
SETTINGS = (DEPLOY / "prometheus/prometheus.yml").read_text()
TARGETS = [at for job in yaml.safe_load(SETTINGS)["scrape_configs"] for at in job["static_configs"][0]["targets"]]
GROUPS = yaml.safe_load((DEPLOY / "prometheus/alerts.yml").read_text())["groups"]
RULES = [rule for group in GROUPS for rule in group["rules"]]
BOARDS = [json.loads(file.read_text()) for file in sorted(DEPLOY.glob("grafana/dashboards/*.json"))]
PANELS = [target["expr"] for board in BOARDS for panel in board["panels"] for target in panel.get("targets", [])]
# Bypass any configured proxy, which is not reachable from this network namespace.
DIRECT = urllib.request.ProxyHandler({})


def container(engine: Engine, name: str) -> Container:
    service = SERVICES[name]
    mounts = []
    for source, to, *mode in (volume.split(":") for volume in service["volumes"]):
        mounts.append((DEPLOY / source if source.startswith(".") else engine.volume(source), to, mode == ["ro"]))
    env = service.get("environment", {})
    return Container(service["image"], service.get("command", []), service.get("entrypoint"), env, mounts)


def up(engine: Engine) -> None:
    """Starts the services in the order of their conditions. Debian's program stands in for the image of Prometheus."""
    for name in TopologicalSorter({name: of.get("depends_on", {}) for name, of in SERVICES.items()}).static_order():
        for other, wanted in SERVICES[name].get("depends_on", {}).items():
            if wanted["condition"] == "service_completed_successfully":
                engine.finish(other)
        if name == "prometheus":
            engine.processes[name] = prometheus(engine)
        elif name not in ("grafana", "cli"):
            engine.start(name, container(engine, name))
    engine.finish("offers")


def prometheus(engine: Engine) -> subprocess.Popen[bytes]:
    folder = engine.volume("prometheus")
    settings = SETTINGS.replace("/public", str(engine.volume("public"))).replace("15s", "1s")
    (folder / "prometheus.yml").write_text(settings.replace("alerts.yml", str(DEPLOY / "prometheus/alerts.yml")))
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:9090"]
    return subprocess.Popen(["prometheus", "--log.level=warn", *options], cwd=folder)


def cli(engine: Engine, *args: str) -> Any:
    said = engine.run(replace(container(engine, "cli"), args=["--output", "json", *args]))
    return json.loads(said.splitlines()[-1])


def query(expression: str) -> list[Any]:
    """Runs a query. The result is empty while Prometheus starts, and an invalid expression is an error."""
    asked = urllib.parse.urlencode({"query": expression.replace("$__rate_interval", "1m")})
    try:
        with urllib.request.build_opener(DIRECT).open(f"http://127.0.0.1:9090/api/v1/query?{asked}") as answer:
            return list(json.load(answer)["data"]["result"])
    except urllib.error.HTTPError as error:
        assert error.code == 503, f"{expression}: {error.read()!r}"
    except urllib.error.URLError:
        pass
    return []


@pytest.fixture(scope="module")
def cluster(engine: Engine) -> Iterator[Engine]:
    engine.name_hosts(list(SERVICES))
    up(engine)
    # A rate needs two samples.
    twice = "count_over_time(matrixai_voters[1m]) > 1 or count_over_time(matrixai_worker_owner_locked_mai[1m]) > 1"
    until("Prometheus has scraped all twice", lambda: len(query(twice)) == len(TARGETS))
    yield engine
    engine.stop()


def test_the_image_has_the_program_and_its_libraries_alone(engine: Engine) -> None:
    needs = subprocess.run(["ldd", engine.root / "usr/bin/matrixai"], capture_output=True, text=True, check=True)
    assert engine.files == {"/usr/bin/matrixai", *re.findall(r"/\S+", needs.stdout)}
    assert engine.process["user"]["uid"] == (engine.root / "data").stat().st_uid == USER
    assert engine.run(Container("matrixai", ["--version"])).startswith("matrixai ")


def test_every_alert_has_a_passing_rule_test() -> None:
    subprocess.run(["promtool", "check", "rules", "--lint-fatal", DEPLOY / "prometheus/alerts.yml"], check=True)
    stories = DEPLOY / "prometheus/alerts.test.yml"
    subprocess.run(["promtool", "test", "rules", stories], check=True)
    looks = [look for story in yaml.safe_load(stories.read_text())["tests"] for look in story["alert_rule_test"]]
    assert {look["alertname"] for look in looks if "exp_alerts" in look} == {rule["alert"] for rule in RULES}


def test_grafana_is_given_the_four_dashboards_and_prometheus() -> None:
    assert [board["uid"] for board in BOARDS] == [f"matrixai-{of}" for of in ("jobs", "machines", "market", "network")]
    provider, source = (
        yaml.safe_load(file.read_text()) for file in sorted(DEPLOY.glob("grafana/provisioning/*/*.yml"))
    )
    assert f"./grafana/dashboards:{provider['providers'][0]['options']['path']}:ro" in SERVICES["grafana"]["volumes"]
    assert urllib.parse.urlsplit(source["datasources"][0]["url"]).hostname in SERVICES


def test_promtool_finds_nothing_in_the_pages(cluster: Engine) -> None:
    trust = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=cluster.volume("public") / "ca.pem"))
    for target in TARGETS:
        with urllib.request.build_opener(DIRECT, trust).open(f"https://{target}/metrics") as page:
            subprocess.run(["promtool", "check", "metrics"], input=page.read(), check=True)


def test_every_metric_in_dashboards_and_alerts_is_exported(cluster: Engine) -> None:
    expressions = PANELS + [rule["expr"] for rule in RULES]
    named = {found for text in expressions for found in re.findall(r"\b(?:matrixai|process)_\w+(?:{.*?})?", text)}
    assert len(named) > 50
    # No call has failed here.
    assert [of for of in sorted(named) if not query(of.replace("Internal|", "Ok|"))] == []
    assert [expression for expression in PANELS if not query(expression)] == []


def test_no_critical_alert_fires_on_a_healthy_cluster(cluster: Engine) -> None:
    critical = [rule["expr"] for rule in RULES if rule["labels"]["severity"] == "critical"]
    until("no critical alert is due", lambda: not any(map(query, critical)))


def test_the_gateway_rents_a_worker_and_has_valid_metrics(cluster: Engine) -> None:
    def matrixai(line: str) -> str:
        return cluster.run(replace(container(cluster, "gateway"), args=line.split())).strip()

    matrixai("train --here --data example:stories --layers 1 --width 32 --heads 2 --inner 64 --steps 1 --out model")
    matrixai("gateway add --model model --daily-budget 1 --yes")
    headers = {"Authorization": f"Bearer {matrixai('gateway key add test --admin')}", "Content-Type": "application/json"}
    trust = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=cluster.volume("public") / "ca.pem"))

    def fetch(path: str, body: bytes | None = None) -> bytes:
        request = urllib.request.Request(f"https://gateway:7650/{path}", body, headers)
        with urllib.request.build_opener(DIRECT, trust).open(request) as response:
            return bytes(response.read())

    assert json.loads(fetch("v1/completions", b'{"model": "model", "prompt": "a"}'))["choices"]
    subprocess.run(["promtool", "check", "metrics"], input=fetch("metrics"), check=True)
    # Compose stops the gateway before the workers, whose tasks it must release.
    gateway = cluster.processes.pop("gateway")
    gateway.terminate()
    assert gateway.wait(DEADLINE_S) == 0
    assert json.loads(matrixai("gateway list --output json"))["models"][0]["checks"]["confirmed"] == 1


def test_it_comes_back_as_the_same_cluster_with_the_same_offers(cluster: Engine) -> None:
    def what_it_is() -> tuple[str, list[str]]:
        offers = cli(cluster, "offer", "list", "--all")
        return cli(cluster, "cluster", "status")["cluster_id"], sorted(offer["offer"] for offer in offers)

    before = what_it_is()
    assert len(before[1]) == 3
    assert set(cluster.stop().values()) == {0}
    up(cluster)
    assert what_it_is() == before
