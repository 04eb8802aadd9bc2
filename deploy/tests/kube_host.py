"""An isolated host for a Kubernetes cluster: the namespaces, mounts and cgroups that keep it from changing the real one."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from waiting import DEADLINE_S, until

# The host's address on the bridge of the pod network. Its network namespace has no route to any other network.
ADDRESS = "10.88.0.1"
SUBNET = "10.88.0.0/24"
NAMESPACES = ["--net", "--mount", "--uts", "--ipc", "--cgroup"]
# The kubelet sets these parameters, which no namespace covers. It finds ordinary files in their place.
SYSCTLS = "vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes"

SETUP = f"""
ip link set lo up
ip link add pods type bridge
ip address add {ADDRESS}/24 dev pods
ip link set pods up
echo node > /proc/sys/kernel/hostname
mount --bind "$PWD" "$PWD"
for each in /run /var/lib /var/log /sys/fs/cgroup; do mount -t tmpfs none $each; done
for each in {SYSCTLS}; do
    cat /proc/sys/$each > /run/${{each##*/}}
    mount --bind /run/${{each##*/}} /proc/sys/$each
done
# In a new cgroup namespace, a new mount shows the cgroup of this process as the root of the hierarchy.
for each in "$@"; do
    mkdir /sys/fs/cgroup/${{each#name=}}
    mount -t cgroup -o $each cgroup /sys/fs/cgroup/${{each#name=}}
    case $each in *,*) for alias in $(echo $each | tr , ' '); do ln -s $each /sys/fs/cgroup/$alias; done; esac
done
mount -o remount,bind,ro /
# The kubelet needs shared mounts. unshare has already detached them from those of the real host.
mount --make-rshared /
echo ready
# The shell stays as process 1 to reap orphans. When its input is closed, it exits and the kernel kills all others.
cat
exit
"""


def require(*programs: str) -> None:
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"these programs are not on PATH: {', '.join(missing)} (see docs/operate/kubernetes.md)")


@dataclass
class Host:
    """Runs programs on the isolated host. They can write to `folder`, but not to the rest of the root file system."""

    folder: Path
    enter: list[str]
    daemons: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    def attempt(self, *command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        line = [*self.enter, *command]
        try:
            return subprocess.run(line, input=stdin, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        except subprocess.TimeoutExpired as expired:
            output = ((expired.stdout or b"") + (expired.stderr or b"")).decode(errors="replace")
        pytest.fail(f"not within {DEADLINE_S} s: {command}\n{output}")

    def run(self, *command: str | Path, stdin: str = "") -> str:
        result = self.attempt(*command, stdin=stdin)
        assert result.returncode == 0, f"{command} failed:\n{result.stdout}{result.stderr}"
        return result.stdout

    def start(self, program: str, *args: str) -> None:
        with (self.folder / f"{program}.log").open("wb") as log:
            line = [*self.enter, program, *args]
            self.daemons[program] = subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def until(self, what: str, holds: Callable[[], object]) -> None:
        """Waits for a condition, but fails at once if a daemon has exited."""

        def check() -> object:
            for name, daemon in self.daemons.items():
                assert daemon.poll() is None, f"{name} exited:\n{(self.folder / f'{name}.log').read_text()[-3000:]}"
            return holds()

        until(what, check)


def own_cgroups() -> dict[str, Path]:
    """The cgroup of this process in each cgroup v1 hierarchy, by its controllers. It is empty with cgroup v2."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {kind: Path(f"/sys/fs/cgroup/{kind.removeprefix('name=')}{path}") for _, kind, path in rows if kind}


@contextmanager
def child_cgroup(parent: Path) -> Iterator[Path]:
    """A temporary cgroup. It is below the test's own, so the limits of the test also apply to the cluster."""
    child = Path(tempfile.mkdtemp(prefix="kubernetes-", dir=parent))
    try:
        # A new cpuset has no CPUs and no memory nodes, and so accepts no process.
        for setting in ("cpuset.cpus", "cpuset.mems"):
            if (parent / setting).exists():
                (child / setting).write_text((parent / setting).read_text())
        # By default, the whole cluster would get no more CPU time on a busy machine than a single process outside it.
        if (child / "cpu.shares").exists():
            (child / "cpu.shares").write_text(str(10 * 1024))
        yield child
    finally:
        for tasks in sorted(child.rglob("tasks"), key=lambda path: -len(path.parts)):
            tasks.parent.rmdir()


@contextmanager
def isolated_host(folder: Path, cgroups: dict[str, Path]) -> Iterator[Host]:
    """Creates a host with a cgroup root below each of `cgroups`. Its processes, mounts and cgroups end with it."""
    require("ip", "nsenter", "unshare")
    with ExitStack() as stack:
        children = [stack.enter_context(child_cgroup(parent)) for parent in cgroups.values()]
        moves = "".join(f"echo $$ > '{child}/cgroup.procs'; " for child in children)
        join = ["sh", "-ec", f'{moves}exec "$@"', "sh"]
        line = [*join, "unshare", *NAMESPACES, "--pid", "--kill-child", "--mount-proc", "sh", "-ec", SETUP, "sh", *cgroups]
        holder = stack.enter_context(subprocess.Popen(line, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdin and holder.stdout and holder.stdout.readline() == b"ready\n", "the host's setup failed"
        enter = ["nsenter", f"--target={holder.pid}", *NAMESPACES, f"--pid=/proc/{holder.pid}/ns/pid_for_children"]
        # An empty environment keeps the user's own kubeconfig, proxy and MatrixAI settings out of the test.
        environment = ["env", "--ignore-environment", f"--chdir={folder}", f"HOME={folder}", f"TMPDIR={folder}"]
        host = Host(folder, [*join, *enter, *environment, f"PATH={folder}/bin:{os.environ['PATH']}"])
        try:
            yield host
        finally:
            holder.stdin.close()
            for daemon in host.daemons.values():
                daemon.wait(DEADLINE_S)
