"""The cluster of soak.py: four coordinators and several workers, each in a Docker container with a disk and a clock of its own."""

import contextlib
import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from glob import glob
from pathlib import Path
from typing import Any

import waiting
from reserve_soak import SWEEP_FEE, SWEEP_MIN, TOKEN, WITHDRAWAL_FEE, Chain, Server, mai
from soak_prerequisites import FAKETIME, PYTHON
from soak_relay import relay

ROOT = Path(__file__).resolve().parents[1]
COORDINATORS, WORKERS = 4, 8
DISK_SIZE = "2g"
# This deadline ends a command that hangs. Faults delay commands by much less.
COMMAND_TIMEOUT_S = 600
# No fault is active while the cluster starts, so a step that takes longer than this has failed.
START_S = 240
# Each buyer starts with this many MAI. In a backed network they come from the account "bank", which pays in BANK_MAI.
FUNDS_MAI, BANK_MAI = 100, 10_000
# These are the indices of the local chain's wallets. The users of reserve_soak.py have the wallets 2 to 5.
DEPLOYER_WALLET, SENDER_WALLET, BANK_WALLET = 0, 1, 6
# Each poll starts a process, so frequent ones would take CPU time from the cluster.
until = partial(waiting.until, deadline_s=COMMAND_TIMEOUT_S, pause_s=1)
# With these options of Docker, a worker can start containers of its own.
NESTED_CONTAINERS = ["--cap-add=SYS_ADMIN", "--cap-add=NET_ADMIN", *(f"--security-opt={of}=unconfined" for of in ("seccomp", "apparmor", "systempaths"))]
# jemalloc samples one allocation in every 16 KiB, and writes a profile after every 256 MiB that the process has allocated.
HEAP_PROFILING = "prof:true,lg_prof_sample:14,lg_prof_interval:28,prof_prefix:/node/heap/profile"
# With these options of Docker, mimalloc returns freed memory at once and uses no huge pages.
FRUGAL_ALLOCATOR = ["--env=MIMALLOC_PURGE_DELAY=0", "--env=MIMALLOC_ALLOW_THP=0"]


def call(*command: str | Path, stdin: bytes = b"") -> str:
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, check=True).stdout.decode().strip()


def shared_libraries(*files: str | Path) -> list[str]:
    return [word for word in call("ldd", *files).split() if word.startswith("/") and not word.endswith(":")]


def add_busybox(root: Path) -> None:
    call("install", "-D", str(shutil.which("busybox")), root / "usr/bin/busybox")
    (root / "bin").symlink_to("usr/bin")
    call("chroot", root, "/usr/bin/busybox", "--install", "-s", "/usr/bin")


def add_python(root: Path) -> list[Path]:
    """Copies the system's interpreter and its standard library, and returns the files that need shared libraries."""
    interpreter, library = Path("/usr/bin", PYTHON), Path("/usr/lib", PYTHON)
    shutil.copy(interpreter, root / "usr/bin/python3")
    shutil.copytree(library, root / "usr/lib" / PYTHON, ignore=shutil.ignore_patterns("test", "config-*", "sitecustomize.py"))
    return [interpreter, *library.glob("lib-dynload/*.so")]


class CommandError(Exception):
    """A command that has failed. `code` is a name from docs/reference/errors.md, or `hung`. `value` is the last JSON value that it printed."""

    def __init__(self, code: str, text: str, value: Any = None) -> None:
        super().__init__(f"{code}: {text}")
        self.code, self.value = code, value or {}


@dataclass
class Node:
    name: str
    container: str
    address: str
    # The host's directory that the container has as /node. Its subdirectory `disk` is a file system of its own.
    home: Path
    machine: str = ""
    owner: str = ""

    def pid(self) -> int:
        """Returns the id of the container's main process on the host, or 0 if it is not running."""
        return int(call("docker", "inspect", "--format={{.State.Pid}}", self.container))

    def starts(self) -> int:
        """Returns how often the node has started to serve, which includes a process that has re-executed itself."""
        return call("sh", "-c", 'docker logs "$0" 2>&1', self.container).count('"ready"')

    def set_clock(self, offset_s: int) -> None:
        (self.home / "clock.new").write_text(f"{offset_s:+}\n")
        (self.home / "clock.new").rename(self.home / "clock")


class Cluster:
    """Closing `stack` removes the containers, their network, their image and their disks. The logs stay in `home`.

    With a `chain`, the network is backed by a reserve contract on it. Otherwise it is a test network with a faucet.
    """

    def __init__(self, binary: Path, lying_coordinator: Path, home: Path, stack: contextlib.ExitStack, *,
                 chain: Chain | None, dispute_s: int, profiled: Path | None) -> None:
        self.chain, self.contract, self.dispute_s = chain, "", dispute_s
        self.binary, self.home, self.stack, self.name = binary, home, stack, f"matrixai-soak-{os.getpid()}"
        self.image = self.build_image()
        # This range is reserved for benchmarks (RFC 2544), and an internal network has no route to anything else.
        self.prefix = f"198.19.{os.getpid() % 256}"
        call("docker", "network", "create", "--internal", f"--subnet={self.prefix}.0/24", self.name)
        stack.callback(call, "docker", "network", "rm", self.name)
        self.coordinators = [self.node(f"coordinator-{number}", 10 + number) for number in range(1, COORDINATORS + 1)]
        self.workers = [self.node(f"worker-{number}", 20 + number) for number in range(1, WORKERS + 1)]
        self.honest, self.liar = self.workers[:-1], self.workers[-1]
        self.addresses = ",".join(f"{node.address}:7600" for node in self.coordinators)
        call(binary, "certs", "ca", "--dir", home / "certs")
        self.env = {"PATH": os.environ["PATH"], "HOME": str(home), "MATRIXAI_CLUSTER": self.addresses, "MATRIXAI_TLS_CA": str(home / "certs/ca.pem")}
        self.start_coordinators(profiled)
        self.found()
        self.front = self.start_lying_coordinator(lying_coordinator)
        self.start_workers(profiled)
        if chain:
            self.start_sender_and_fund_bank(chain)

    def build_image(self) -> str:
        root = self.home / "image"
        call(ROOT / "deploy/rootfs.sh", self.binary, root)
        add_busybox(root)
        # The liar mounts a program of its own over this one, which therefore must not be a link to BusyBox.
        (root / "usr/bin/sha1sum").unlink()
        (root / "usr/bin/sha1sum").write_text('#!/bin/sh\nexec busybox sha1sum "$@"\n')
        (root / "usr/bin/sha1sum").chmod(0o755)
        crun = shutil.copy(str(shutil.which("crun")), root / "usr/bin")
        (faketime,) = glob(FAKETIME)
        shutil.copy(faketime, root / "lib/libfaketime.so")
        for library in set(shared_libraries(faketime, crun, *add_python(root))):
            call("install", "-D", library, f"{root}{library}")
        add_busybox(self.home / "box")
        call("docker", "save", "--output", self.home / "box.tar", self.import_image(self.home / "box", f"{self.name}-box"))
        return self.import_image(root, self.name)

    def import_image(self, root: Path, name: str) -> str:
        call("sh", "-ec", 'tar -c -C "$0" . | docker import - "$1"', root, name)
        self.stack.callback(call, "docker", "rmi", name)
        shutil.rmtree(root)
        return name

    def node(self, name: str, host: int) -> Node:
        node = Node(name, f"{self.name}-{name}", f"{self.prefix}.{host}", self.home / name)
        (node.home / "disk").mkdir(parents=True)
        call("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE},mode=755", "none", node.home / "disk")
        self.stack.callback(call, "umount", node.home / "disk")
        node.set_clock(0)
        return node

    def launch(self, node: Node, line: str, *options: str) -> None:
        shutil.copy(self.home / "certs/ca.pem", node.home)
        # A jump of the wall clock leaves the monotonic clock alone, as it does when NTP steps the time.
        env = ["LD_PRELOAD=/lib/libfaketime.so", "FAKETIME_TIMESTAMP_FILE=/node/clock", "FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1"]
        env += ["NO_FAKE_STAT=1", "PATH=/usr/bin:/bin", "MATRIXAI_TLS_CA=/node/ca.pem"]
        env += [name for name in os.environ if name.startswith("MIMALLOC_")]
        place = [f"--name={node.container}", f"--network={self.name}", f"--ip={node.address}", f"--volume={node.home}:/node", "--restart=always"]
        call("docker", "run", "--detach", *place, *(f"--env={of}" for of in env), *options, self.image, "matrixai", *line.split())
        self.stack.callback(call, "docker", "rm", "--force", node.container)
        self.stack.callback(call, "sh", "-c", 'docker logs "$0" > "$1" 2>&1', node.container, node.home / "log.txt")

    def start_coordinators(self, profiled: Path | None) -> None:
        # The faults of a coordinator's network also affect its connection to the chain.
        chain_option = f" --chain-url {relay(self.chain.url, f'{self.prefix}.1', self.stack)}" if self.chain else ""
        for node in self.coordinators:
            key = call(self.binary, "coordinator", "key", "--data", node.home / "disk/data")
            call(self.binary, "certs", "node", key, "--dir", self.home / "certs", "--host", f"{node.address},{self.prefix}.1")
            for suffix in ("pem", "key"):
                shutil.copy(self.home / f"certs/node-{key[:8]}.{suffix}", node.home / f"tls.{suffix}")
            line = f"coordinator --data /node/disk/data --grpc {node.address}:7600 --web {node.address}:7680 --tls-cert /node/tls.pem --tls-key /node/tls.key"
            self.launch(node, line + chain_option, *(self.heap_profiler(node, profiled) if profiled and node is self.coordinators[1] else []))
        until("the coordinators have started", lambda: all(node.starts() for node in self.coordinators), deadline_s=START_S)

    def found(self) -> None:
        """Bootstraps the cluster, and lets closed jobs retire at once."""
        money = "--test"
        if self.chain:
            self.contract = self.deploy_reserve(self.chain)
            money = f"--reserve {self.contract} --chain-url {self.chain.url}"
        admins = " ".join(f"--admin {self.run('account key', key=name)['key']}" for name in ("first", "second"))
        founding = " ".join(f"--bootstrap-key {node.home}/disk/data/founding.key" for node in self.coordinators)
        self.run(f"cluster init {money} --stake 0 --dispute {self.dispute_s}s --tolerate 1 --admin-threshold 2 {admins} {founding}", key="first")
        proposal = self.run("admin retirement --count 0", key="first")["proposal"]
        self.run(f"admin approve {proposal}", key="second")

    def deploy_reserve(self, chain: Chain) -> str:
        guardian = self.run("reserve wallet guardian.wallet", key="first")["address"]
        terms = f"--delay 3s --daily-cap 1000000 --sweep-fee {mai(SWEEP_FEE)} --sweep-min {mai(SWEEP_MIN)} --withdrawal-fee {mai(WITHDRAWAL_FEE)}"
        line = f"reserve deploy --chain-url {chain.url} --wallet {chain.wallets[DEPLOYER_WALLET]} --token {chain.token} --guardian {guardian} {terms}"
        return str(self.run(line, key="first")["contract"])

    def start_sender_and_fund_bank(self, chain: Chain) -> None:
        send = [str(self.binary), "--output=json", "reserve", "send", "--chain-url", chain.url, "--wallet", chain.wallets[SENDER_WALLET]]
        Server(self.home / "sender.txt", [*self.with_environment(), *send], self.stack)
        chain.transfer(chain.wallets[BANK_WALLET], self.run("account pay-in", key="bank")["address"], BANK_MAI * TOKEN + SWEEP_FEE)
        credited = f"the first pay-in of {BANK_MAI} MAI is credited (see sender.txt, chain.txt and the coordinators' logs)"
        until(credited, lambda: Decimal(self.run("account show", key="bank")["balance"]) == BANK_MAI, deadline_s=START_S)

    def open_funded_account(self, key: str) -> None:
        account = self.run("account new", key=key)["account"]
        if self.chain:
            self.run(f"account transfer {account} {FUNDS_MAI}", key="bank")
        else:
            self.run(f"faucet {FUNDS_MAI}", key=key)

    def heap_profiler(self, node: Node, binary: Path) -> list[str]:
        """Returns the options of Docker that run a node's `binary` on jemalloc. It replaces libfaketime, because the two deadlock at start-up."""
        (jemalloc,) = glob("/usr/lib/*/libjemalloc.so.2")
        (node.home / "heap").mkdir()
        # The program has the same path in the container as on the host, because jeprof finds its symbols by that path.
        files = [shutil.copy(binary, node.home / "matrixai"), jemalloc, *shared_libraries(jemalloc)]
        env = [f"PATH={node.home}:/usr/bin:/bin", f"LD_PRELOAD={jemalloc}", f"MALLOC_CONF={HEAP_PROFILING}"]
        return [*(f"--volume={of}:{of}:ro" for of in files), *(f"--env={of}" for of in env)]

    def start_lying_coordinator(self, program: Path) -> subprocess.Popen[bytes]:
        """Lets the last coordinator lie to clients and workers, which from now on try it first. It still follows the log."""
        node = self.coordinators[-1]
        shutil.copy(node.home / "disk/data/node.key", node.home)
        # The host has this address in the containers' network, which exists only for this run.
        address, cluster = f"{self.prefix}.1:7600", self.run("cluster status", key="first")["cluster_id"]
        front = self.spawn("lying-coordinator", program, address, f"{node.address}:7600", cluster, node.home)
        if not (front.stdout and front.stdout.readline()):
            raise RuntimeError("the lying coordinator has not started")
        self.addresses = self.env["MATRIXAI_CLUSTER"] = ",".join([address, *self.addresses.split(",")[:-1]])
        return front

    def spawn(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        """Starts a process on the host, whose log is in `home`."""
        with (self.home / f"{name}.txt").open("w") as log:
            process = subprocess.Popen(command, cwd=self.home, env=self.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def start_workers(self, profiled: Path | None) -> None:
        for node in self.workers:
            self.create_owner(node)
            line = f"worker --join {self.addresses} --data /node/disk/data --owner /node/owner.key --cpu-limit 0.25 --programs renters"
            profiler = self.heap_profiler(node, profiled) if profiled and node is self.workers[1] else []
            allocator = FRUGAL_ALLOCATOR if profiled and node is self.workers[2] else []
            self.launch(node, line, *NESTED_CONTAINERS, *profiler, *allocator, *(self.falsified_programs() if node is self.liar else []))
        for node in self.workers:
            self.offer(node)

    def await_offers(self, count: int) -> None:
        until(f"all {count} machines are measured", lambda: len(self.run("offer list", key="first")) == count)

    def falsified_programs(self) -> list[str]:
        """Returns the options of Docker that make a worker lie, both as a provider and as a verifier.

        Its `sha1sum` is wrong, which a vote must discover. Its patched binary hides a variable from WASI tasks, which the referee must prove.
        """
        programs = {
            "sha1sum": b"#!/bin/sh\necho 0000000000000000000000000000000000000000 ' -'\n",
            "matrixai": self.binary.read_bytes().replace(b"MATRIXAI_TASKS", b"MATRIXAI_TASKZ"),
        }
        for name, content in programs.items():
            (self.liar.home / name).write_bytes(content)
            (self.liar.home / name).chmod(0o755)
        return [f"--volume={self.liar.home / name}:/usr/bin/{name}:ro" for name in programs]

    def create_owner(self, node: Node) -> None:
        key = self.home / f"{node.name}.key"
        key.unlink(missing_ok=True)
        node.owner = self.run("account new", key=node.name)["account"]
        shutil.copy(key, node.home / "owner.key")

    def offer(self, node: Node, price: str = "0.1") -> None:
        until(f"{node.name} is enrolled", lambda: self.run("machine list", key=node.name))
        node.machine = self.run("machine list", key=node.name)[0]["machine"]
        self.run(f"offer make {node.machine} --price {price} --valid 30d --yes", key=node.name)

    def machine_status(self, node: Node) -> str:
        return str(self.run("machine list", key=node.name)[0]["status"])

    def replace_liar(self) -> None:
        """Lets the lying worker return as a new machine of a new account, as a convicted provider can."""
        call("docker", "stop", "--time=0", self.liar.container)
        shutil.rmtree(self.liar.home / "disk/data")
        self.create_owner(self.liar)
        call("docker", "start", self.liar.container)
        self.offer(self.liar)

    def with_environment(self) -> list[str]:
        """Returns the start of a command line that runs a program in `home`, with only the clients' variables and therefore without a proxy."""
        return ["env", "--ignore-environment", f"--chdir={self.home}", *(f"{name}={value}" for name, value in self.env.items())]

    def run(self, line: str, *last: str, key: str) -> Any:
        """Runs a command as the account `key`, and returns the last JSON value that it prints. Raises CommandError if it fails."""
        return self.run_with_stderr(line, *last, key=key)[0]

    def attempt(self, line: str, *last: str, key: str) -> subprocess.CompletedProcess[str]:
        """Runs a command as the account `key`, whatever its exit status. Raises CommandError if it hangs."""
        command = [str(self.binary), "--output=json", f"--key={self.home}/{key}.key", *line.split(), *last]
        try:
            return subprocess.run(command, cwd=self.home, env=self.env, input="", capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired as error:
            raise CommandError("hung", f"{line}: {error.stderr!r}") from error

    def run_with_stderr(self, line: str, *last: str, key: str) -> tuple[Any, str]:
        done = self.attempt(line, *last, key=key)
        value = json.loads(done.stdout.splitlines()[-1]) if done.stdout else {}
        if done.returncode:
            code = value.get("error", {}).get("code", f"exit {done.returncode}") if isinstance(value, dict) else f"exit {done.returncode}"
            raise CommandError(code, f"{line}: {done.stderr[-600:]}", value)
        return value, done.stderr
