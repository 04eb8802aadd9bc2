"""Runs renters' containers on a provider's machine that has Docker: through the engine, and with crun beside Docker's firewall rules."""

import json
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from docker_daemon import Docker, import_busybox, require
from waiting import DEADLINE_S, until

# A namespace of the test has these addresses. Containers may reach the first, which stands for a public one, but never the second.
PUBLIC, PRIVATE = "198.51.100.1", "10.77.0.1"


class Provider:
    """A coordinator, and one offered worker whose owner is not the buyer."""

    def __init__(self, program: Path, home: Path, stack: ExitStack, settings: str) -> None:
        self.program, self.home, self.stack = program, home, stack
        (home / "work").mkdir(parents=True)
        self.address = self.start("coordinator --data ../coordinator --grpc 127.0.0.1:0 --web 127.0.0.1:0")["grpc"]
        self.json("cluster init --test --stake 0 --beat 300ms")
        self.json("faucet 100")
        self.json("account new --key ../owner.key")
        (home / "worker.toml").write_text(f"[containers]\nwhose = 'renters'\ninternet = 'renters'\n{settings}")
        self.ready = self.start(f"worker --join {self.address} --data ../worker --owner ../owner.key --config ../worker.toml")
        assert not self.ready.get("containers_missing"), self.ready
        until("the machine is enrolled", lambda: self.json("machine list --key ../owner.key"))
        self.json(f"offer make {self.ready['machine']} --price 0.1 --key ../owner.key")
        until("the machine is measured", lambda: self.json("offer list"))

    def command(self, line: str, *last: str) -> list[str]:
        key = [] if "--key" in line else ["--key", "../buyer.key"]
        return [str(self.program), "--cluster", self.address, *key, *line.split(), *last]

    def start(self, line: str) -> Any:
        child = self.stack.enter_context(subprocess.Popen([self.program, *line.split()], cwd=self.home / "work", stdout=subprocess.PIPE))
        self.stack.callback(child.terminate)
        assert child.stdout
        return json.loads(child.stdout.readline())

    def output(self, line: str, *last: str) -> str:
        return subprocess.check_output(self.command(line, *last), cwd=self.home / "work", stdin=subprocess.DEVNULL, text=True, timeout=DEADLINE_S)

    def json(self, line: str) -> Any:
        return json.loads(self.output(f"--output json {line}").splitlines()[-1])

    def run(self, options: str, script: str) -> str:
        return self.output(f"run --budget 1 --yes --image ../../busybox.tar --no-folder {options} -- sh -c", script)

    def reachable(self, options: str, port: int, *hosts: str) -> list[str]:
        return self.run(options, f"for host in {' '.join(hosts)}; do timeout 3 wget -qO- $host:{port} && echo $host; done; true").split()


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


@pytest.fixture(scope="module")
def docker(folder: Path) -> Iterator[Docker]:
    """A daemon that remaps users, as renters' containers require. The mapping is mounted over the host's files in this namespace."""
    for name in ("subuid", "subgid"):
        (folder / name).write_text("daemon:1000000:65536\n")
        subprocess.run(["mount", "--bind", folder / name, f"/etc/{name}"], check=True)
    daemon = Docker(folder / "providers", "--userns-remap=daemon")
    daemon.run("save", "--output", daemon.folder / "busybox.tar", import_busybox(daemon))
    yield daemon
    daemon.close()
    subprocess.run(["umount", "/etc/subuid", "/etc/subgid"], check=True)


@pytest.fixture(scope="module")
def port(folder: Path) -> Iterator[int]:
    """The port of web servers on this machine and behind its default route."""
    setup = f"""ip netns add outside; ip link add uplink type veth peer name eth0 netns outside
        ip address add 10.77.0.2/24 dev uplink; ip link set uplink up; ip route add default via {PRIVATE}
        ip -n outside address add {PRIVATE}/24 dev eth0; ip -n outside address add {PUBLIC}/32 dev eth0; ip -n outside link set eth0 up"""
    subprocess.run(["sh", "-ec", setup], check=True)
    (folder / "site").mkdir()
    (folder / "site/index.html").touch()
    # Both network namespaces are new, so any port is free.
    serve = ["busybox", "httpd", "-f", "-p", "8080", "-h", str(folder / "site")]
    with subprocess.Popen(serve) as own, subprocess.Popen(["ip", "netns", "exec", "outside", *serve]) as outside:
        until("both listen", lambda: all(listens(host, 8080) for host in (PUBLIC, "10.77.0.2")))
        yield 8080
        own.kill()
        outside.kill()
    subprocess.run(["sh", "-ec", "ip link delete uplink; ip netns delete outside"], check=True)


@pytest.fixture(scope="module")
def through_docker(docker: Docker, program: Path, port: int) -> Iterator[Provider]:
    with ExitStack() as stack:
        provider = Provider(program, docker.folder / "engine", stack, f"crun = '/missing'\nengine = '{docker.socket}'\n")
        assert provider.json("machine list --key ../owner.key")[0]["features"]["containers"] == "renters", provider.ready
        yield provider


def test_docker_runs_a_renters_container_under_remapped_ids(through_docker: Provider, docker: Docker) -> None:
    said = through_docker.run("--keep out", "ls /.dockerenv; cat /proc/self/uid_map; echo kept > out")
    assert said.split() == ["/.dockerenv", "0", "1000000", "65536"]
    assert (through_docker.home / "work/out").read_text() == "kept\n"
    until("no container is left", lambda: not docker.run("ps", "--all", "--quiet"))


def test_a_renters_container_in_docker_reaches_no_network(through_docker: Provider, docker: Docker, port: int) -> None:
    # An ordinary container of this daemon reaches the private network, so the test could see a leak.
    docker.run("run", "--rm", "localhost/busybox", "wget", "-qO-", f"{PRIVATE}:{port}")
    assert through_docker.reachable("", port, PUBLIC, PRIVATE, "10.77.0.2", "172.17.0.1") == []
    assert through_docker.json("machine list --key ../owner.key")[0]["features"]["internet"] != "renters"


def test_a_volume_outlives_containers_in_docker(through_docker: Provider) -> None:
    through_docker.json("volume create home")
    through_docker.run("--volume home:/data", "echo one > /data/notes; ln -s notes /data/link")
    assert through_docker.run("--volume home:/data", "echo two >> /data/link; cat /data/notes") == "one\ntwo\n"


def test_a_workspace_in_docker_has_a_shell_and_ports(through_docker: Provider) -> None:
    provider = through_docker
    provider.output("rent --name box --image ../../busybox.tar --keep project --budget 1 --yes --detach")
    provider.output("ssh box --", "mkdir -p project; echo served > project/index.html; httpd -p 8000 -h project")
    with subprocess.Popen(provider.command("--output json port box 0:8000"), cwd=provider.home / "work", stdout=subprocess.PIPE) as forward:
        assert forward.stdout
        local = json.loads(forward.stdout.readline())
        try:
            assert subprocess.check_output(["curl", "-fsS", "--noproxy", "*", local["ports"][0]["local"]]) == b"served\n"
        finally:
            forward.terminate()
    provider.output("stop box")
    provider.output("rent --name box --image ../../busybox.tar --from box --budget 1 --yes --detach")
    assert provider.output("ssh box --", "cat project/index.html") == "served\n"
    provider.output("stop box")


def test_crun_keeps_its_firewall_beside_dockers_rules(docker: Docker, program: Path, port: int) -> None:
    require("crun", "pasta", "nft")
    assert "-j DOCKER" in subprocess.check_output(["iptables", "-S", "FORWARD"], text=True)
    neighbour = docker.run("run", "--detach", "--rm", "localhost/busybox", "sh", "-c", f"touch index.html; exec httpd -f -p {port}")
    address = docker.run("inspect", "--format={{.NetworkSettings.IPAddress}}", neighbour)
    until("the neighbour listens", lambda: listens(address, port))
    with ExitStack() as stack:
        stack.callback(docker.run, "kill", neighbour)
        provider = Provider(program, docker.folder / "crun", stack, "")
        assert provider.reachable("--internet", port, PUBLIC, PRIVATE, "10.77.0.2", "172.17.0.1", address) == [PUBLIC]
