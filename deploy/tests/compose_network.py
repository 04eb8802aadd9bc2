"""Drives the network of deploy/compose.yaml on a Docker daemon, and queries its Prometheus."""

import json
import re
import shutil
import ssl
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import yaml
from docker_daemon import DEPLOY, Docker
from waiting import until

SETTINGS = (DEPLOY / "prometheus/prometheus.yml").read_text()
ALERTS = (DEPLOY / "prometheus/alerts.yml").read_text()
TARGETS = [at for job in yaml.safe_load(SETTINGS)["scrape_configs"] for at in job["static_configs"][0]["targets"]]
RULES = [rule for group in yaml.safe_load(ALERTS)["groups"] for rule in group["rules"]]
COORDINATORS = [f"coordinator-{number}" for number in (1, 2, 3)]
WORKERS = [f"worker-{number}" for number in (1, 2, 3)]
# The volumes of these services are small file systems, which a test can fill.
SMALL_DISKS = ("coordinator-3", "gateway")
# A configured proxy is not reachable from this network namespace.
DIRECT = urllib.request.ProxyHandler({})


def compose_command(docker: Docker) -> list[str]:
    """Finds Compose in the environment in which the tests will call it, which decides what plugins the client has."""
    if subprocess.run(["docker", "compose", "version"], env=docker.env, capture_output=True, check=False).returncode == 0:
        return ["docker", "compose"]
    if not shutil.which("docker-compose"):
        pytest.skip("the test needs Docker Compose")
    return ["docker-compose"]


def query(expression: str) -> list[Any]:
    """Runs a query. The result is empty while Prometheus starts, and an invalid expression is an error."""
    asked = urllib.parse.urlencode({"query": expression.replace("$__rate_interval", "1m")})
    try:
        with urllib.request.build_opener(DIRECT).open(f"http://127.0.0.1:9090/api/v1/query?{asked}") as answer:
            return list(json.load(answer)["data"]["result"])
    except urllib.error.HTTPError as error:
        assert error.code == 503, f"{expression}: {error.read()!r}"
    except (urllib.error.URLError, ConnectionError):
        pass
    return []


class Network:
    """The compose file as it is, with an override for small disks and for a Prometheus that waits seconds instead of minutes."""

    def __init__(self, docker: Docker, folder: Path) -> None:
        self.docker, self.folder, self.program = docker, folder, compose_command(docker)
        (folder / "prometheus").mkdir(parents=True)
        (folder / "prometheus/prometheus.yml").write_text(SETTINGS.replace("15s", "1s"))
        hurried = re.sub(r"for: \w+", "for: 3s", ALERTS).replace("[2m]", "[8s]").replace("[5m]", "[15s]")
        (folder / "prometheus/alerts.yml").write_text(hurried.replace("time()) > 180", "time()) > 20"))
        services = {"prometheus": {"volumes": [f"{folder}/prometheus:/etc/prometheus:ro"]}}
        self.override: dict[str, Any] = {"services": services, "volumes": {}}
        for name in SMALL_DISKS:
            (folder / name).mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g", "none", folder / name], check=True)
            self.override["volumes"][name] = {"driver_opts": {"type": "none", "o": "bind", "device": str(folder / name)}}

    def close(self) -> None:
        self.compose("down", "--volumes", "--timeout=1")
        subprocess.run(["umount", *(self.folder / name for name in SMALL_DISKS)], check=True)

    def erase(self) -> None:
        """Deletes the network with its data, which Docker leaves on the small disks."""
        self.compose("down", "--volumes", "--timeout=1")
        subprocess.run(["find", *(self.folder / name for name in SMALL_DISKS), "-mindepth", "1", "-delete"], check=True)

    def compose(self, *args: str) -> str:
        (self.folder / "override.yaml").write_text(yaml.safe_dump(self.override))
        files: list[str | Path] = ["-f", DEPLOY / "compose.yaml", "-f", self.folder / "override.yaml"]
        return self.docker.call(*self.program, "--env-file", DEPLOY / ".env", *files, *args)

    def container(self, service: str) -> str:
        labels = ["project=matrixai", f"service={service}", "oneoff=False"]
        return self.docker.run("ps", "--all", "--quiet", *(f"--filter=label=com.docker.compose.{of}" for of in labels))

    def inspect(self, service: str) -> Any:
        return json.loads(self.docker.run("inspect", self.container(service)))[0]

    def signal(self, verb: str, *services: str) -> None:
        """Applies a command such as `stop` to containers, without touching those on which they depend."""
        self.docker.run(verb, *map(self.container, services))

    def volume(self, name: str) -> Path:
        if name in SMALL_DISKS:
            return self.folder / name
        return Path(self.docker.run("volume", "inspect", "--format={{.Mountpoint}}", f"matrixai_{name}"))

    def cli(self, line: str) -> Any:
        """Runs the service `cli`, and returns the last JSON value that it prints."""
        return json.loads(self.compose("run", "--rm", "-T", "cli", "--output=json", *line.split()).splitlines()[-1])

    def gateway(self, line: str) -> str:
        return self.compose("exec", "-T", "gateway", "matrixai", *line.split())

    def fetch(self, port: int, path: str, key: str = "", body: bytes | None = None) -> bytes:
        """Sends an HTTPS request to a published port."""
        context = ssl.create_default_context(cafile=self.volume("public") / "ca.pem")
        headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"} if key else {}
        request = urllib.request.Request(f"https://localhost:{port}/{path}", body, headers)
        with urllib.request.build_opener(DIRECT, urllib.request.HTTPSHandler(context=context)).open(request) as response:
            return bytes(response.read())

    def wait_until_healthy(self) -> None:
        """Waits until every process is scraped, every coordinator has a leader and every worker is connected."""
        fresh = "time() - timestamp(up) < 3"
        expected = {f"up == 1 and {fresh}": len(TARGETS), "matrixai_has_leader == 1": 3, "matrixai_worker_connected == 1": 3}
        until("the network is healthy", lambda: all(len(query(of)) == count for of, count in expected.items()))
