"""Commands and files in workspaces, with real containers."""

import errno
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from images import busybox_image
from live import DEADLINE_S, Live, until

import matrixai
from matrixai import Cluster, Workspace

PAGE = Path(__file__).resolve().parents[3] / "docs/use/python-workspaces.md"
# The three processes are a child, an orphan in another session, and the command itself.
SLEEPERS = "sleep {0} & (setsid sleep {0} &); exec sleep {0}"
CLIENT = """
import signal, sys, matrixai
signal.signal(signal.SIGINT, signal.default_int_handler)  # Tests in a shell's background inherit that it is ignored.
workspace = matrixai.Cluster().connect(sys.argv[1])
try:
    workspace.run(sys.argv[2], timeout=float(sys.argv[3]))
except KeyboardInterrupt:
    print(workspace.run("pidof sleep || echo none").stdout.strip())
"""


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return busybox_image(tmp_path_factory.mktemp("image") / "box.tar")


def sleepers(workspace: Workspace) -> int:
    return len(workspace.run(["pidof", "sleep"]).stdout.split())


class TestInOneWorkspace:
    @pytest.fixture(scope="class")
    @staticmethod
    def box(live: Live, image: Path) -> Iterator[Workspace]:
        with live.cluster("owner").workspace(image, secrets={"TOKEN": "secret"}) as workspace:
            yield workspace
        assert not workspace.job.status().is_open

    def test_a_command_gets_its_arguments_input_directory_and_environment(self, box: Workspace) -> None:
        words = ["", "a b", "$HOME", "'", "-n", "\n"]
        assert box.run(["printf", "<%s>", *words]).stdout == "".join(f"<{word}>" for word in words)
        script = 'pwd; echo $GREETING $TOKEN "$ADDED" >&2; cat; exit 3'
        result = box.run(script, input=b"\0\xff", cwd="/etc", env={"ADDED": "a=b"})
        assert result == matrixai.CommandResult(3, b"/etc\n\0\xff", b"hello secret a=b\n", truncated=False)
        assert box.run("kill -KILL $$", timeout=DEADLINE_S).returncode == 137
        assert box.run(["true"], input=bytes(1 << 20)).returncode == 0, "unread input is discarded"
        with pytest.raises(matrixai.CommandFailed, match="status 1: 'bad") as caught:
            box.run("echo bad >&2; false", check=True)
        assert caught.value.result.stderr == "bad\n"

    def test_only_the_end_of_a_long_output_is_kept(self, box: Workspace) -> None:
        result = box.run("seq 100000; echo short >&2", output_limit=13)
        assert (result.stdout, result.stderr, result.truncated) == ("99999\n100000\n", "short\n", True)
        assert not box.run("echo four", output_limit=5).truncated
        with pytest.raises(matrixai.CommandTimeout) as caught:
            box.run(["yes"], timeout=0.5, output_limit=100)
        assert len(caught.value.result.stdout) == 100

    def test_a_time_limit_kills_all_descendants_but_not_earlier_background_processes(self, box: Workspace) -> None:
        # The server holds the command's outputs, and writes to them after the command has ended.
        box.run("mkfifo go; (cat go; echo printed; touch survived; exec tail -f /dev/null) &", check=True)
        with pytest.raises(matrixai.CommandTimeout) as caught:
            box.run("trap '' TERM; echo started; " + SLEEPERS.format(600), timeout=1)
        assert (caught.value.result.stdout, caught.value.result.returncode, sleepers(box)) == ("started\n", 137, 0)
        box.run("echo > go", timeout=DEADLINE_S)
        until("the background process continues", lambda: box.run("test -e survived").returncode == 0)

    @pytest.mark.usefixtures("environment")
    @pytest.mark.parametrize("end", ["ctrl-c", "killed", "frozen"])
    def test_a_command_ends_with_its_caller(self, box: Workspace, end: str) -> None:
        limit_s = 3 if end == "frozen" else 600
        command = [sys.executable, "-c", CLIENT, box.job.id, SLEEPERS.format(600), str(limit_s)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as client:
            try:
                until("the command runs", lambda: sleepers(box) == 3)
                if end == "ctrl-c":
                    client.send_signal(signal.SIGINT)
                    assert client.communicate(timeout=DEADLINE_S)[0] == "none\n"
                    return
                # A frozen connection stands for a computer that has lost its power or its network.
                found = subprocess.check_output(["pgrep", "-P", str(client.pid)]).split() if end == "frozen" else []
                for program in found:
                    os.kill(int(program), signal.SIGSTOP)
                try:
                    client.send_signal(signal.SIGSTOP if found else signal.SIGKILL)
                    until("the command has ended", lambda: sleepers(box) == 0)
                finally:
                    for program in found:
                        os.kill(int(program), signal.SIGCONT)
            finally:
                client.kill()

    def test_threads_run_commands_at_the_same_time_and_can_be_cancelled(self, box: Workspace) -> None:
        meet = "touch here{}; until [ -e here0 -a -e here1 -a -e here2 ]; do usleep 20000; done; cat"
        cancel = threading.Event()
        with ThreadPoolExecutor(3) as pool:
            results = pool.map(lambda n: box.run(meet.format(n), input=str(n) * 99_999, timeout=DEADLINE_S), range(3))
            assert [result.stdout for result in results] == [str(n) * 99_999 for n in range(3)]
            running = pool.submit(box.run, SLEEPERS.format(600), cancel=cancel)
            try:
                until("the command runs", lambda: sleepers(box) == 3)
            finally:
                cancel.set()
            with pytest.raises(matrixai.Refused, match="cancelled"):
                running.result()
        assert sleepers(box) == 0

    @pytest.mark.parametrize("name", ["-rf", "a b/*/$x'\"\n", "é☃", b"latin\xe9", "escaped\udce9", Path("/tmp/a/b")])
    def test_files_have_any_name_and_contents(self, box: Workspace, name: Any) -> None:
        data = bytes(range(256)) * 300
        box.write(name, data)
        assert box.read_bytes(name) == box.run(["cat", "--", name]).stdout_bytes == data
        box.write(name, "é\r\n")
        assert box.read_text(name, limit=4) == "é\r\n"

    def test_failures_are_the_errors_of_the_operating_system(self, box: Workspace) -> None:
        box.run("mkfifo pipe; ln -s loop loop", check=True)
        cases: list[tuple[Callable[[], object], int, str]] = [
            (lambda: box.read_bytes("missing"), errno.ENOENT, "missing"),
            (lambda: box.read_bytes("/etc"), errno.EISDIR, "/etc"),
            (lambda: box.read_bytes("loop"), errno.ELOOP, "loop"),
            (lambda: box.write("/etc/passwd/x", ""), errno.ENOTDIR, "/etc/passwd/x"),
            (lambda: box.write("/dev/full", "x"), errno.ENOSPC, "/dev/full"),
            (lambda: box.write("pipe", "x"), errno.ENXIO, "pipe"),
            (lambda: box.run(["missing"]), errno.ENOENT, "missing"),
            (lambda: box.run(["/etc/passwd"]), errno.EACCES, "/etc/passwd"),
            (lambda: box.run(["true"], cwd="nowhere"), errno.ENOENT, "nowhere"),
        ]
        for call, number, path in cases:
            with pytest.raises(OSError) as caught:
                call()
            assert (caught.value.errno, caught.value.filename) == (number, path)
        for endless in ["/dev/zero", "/bin/busybox"]:
            with pytest.raises(matrixai.Refused, match="more than 1000 bytes"):
                box.read_bytes(endless, limit=1000)

    @pytest.mark.skipif(os.geteuid() != 0, reason="only a worker that runs as root is certain to have several user ids")
    def test_root_can_act_as_another_user(self, box: Workspace) -> None:
        assert box.run("id -u; id -G; echo $HOME", user="ada").stdout == "1000\n1000 50\n/home/ada\n"
        assert box.run("grep CapEff /proc/self/status", user=4242).stdout.split() == ["CapEff:", "0" * 16]
        with pytest.raises(PermissionError):
            box.write("/etc/passwd", "", user="ada")
        with pytest.raises(matrixai.Refused, match="no user grace"):
            box.run("true", user="grace")
        assert box.run(["whoami"]).stdout == "root\n"

    @pytest.mark.parametrize(
        ("command", "options", "reason"),
        [
            ([], {}, "a list of a program"),
            (["echo", "a\0b"], {}, "null byte"),
            (["echo", 1], {}, "cannot be encoded"),
            (["echo", "x" * (9 << 20)], {}, "exceed 8 MiB"),
            ("true", {"timeout": 0}, "positive"),
            ("true", {"timeout": float("nan")}, "positive"),
            ("true", {"env": {"A=B": ""}}, "contain '='"),
            ("true", {"output_limit": 1 << 30}, "256 MiB"),
            ("true", {"input": 5}, "str or bytes"),
        ],
        ids=lambda value: str(value)[:20],
    )
    def test_invalid_calls_are_refused(self, box: Workspace, command: Any, options: Any, reason: str) -> None:
        with pytest.raises(matrixai.UsageError, match=reason):
            box.run(command, **options)

    def test_the_next_call_works_after_a_command_has_killed_its_server(self, box: Workspace) -> None:
        with pytest.raises(matrixai.Unreachable, match="status 137"):
            box.run("kill -KILL $PPID")
        assert box.run("echo again").stdout == "again\n"

    def test_closing_a_connection_interrupts_its_calls_and_keeps_the_workspace(
        self, box: Workspace, cluster: Cluster
    ) -> None:
        with ThreadPoolExecutor(1) as pool, cluster.connect(box.job.id) as other:
            running = pool.submit(other.run, ["sleep", "600"])
            until("the command runs", lambda: sleepers(box) == 1)
        with pytest.raises(matrixai.Refused, match="has been closed"):
            running.result()
        with pytest.raises(matrixai.Refused, match="has been closed"):
            other.run("true")
        assert sleepers(box) == 0


def test_a_member_uses_a_workspace_until_it_ends(live: Live, cluster: Cluster, image: Path) -> None:
    for name in ("agent", "colleague"):
        live.run("owner", "access", "add", name, "--role=submit", f"--out={live.key(name)}")
    with ThreadPoolExecutor(1) as pool, live.cluster("agent").workspace(image) as workspace:
        with pytest.raises(matrixai.Refused):
            live.cluster("colleague").connect(workspace.job.id)
        running = pool.submit(workspace.run, ["sleep", "600"])
        until("the command runs", lambda: sleepers(workspace) == 1)
        cluster.job(workspace.job.id).cancel()
        calls: list[Callable[[], object]] = [running.result, lambda: workspace.read_bytes("/etc/passwd")]
        for call in calls:
            with pytest.raises(matrixai.Refused) as caught:
                call()
            assert caught.value.code == "job_closed"
    for name in ("agent", "colleague"):
        live.run("owner", "access", "revoke", name)


def test_a_rented_workspace_ends_with_its_object_and_another_continues_its_directory(
    live: Live, buyer: Cluster, image: Path
) -> None:
    workspace = buyer.workspace(image, budget="0.5", keep="project")
    workspace.write("project/notes", "saved")
    job = workspace.job
    del workspace
    assert job.status().state == "cancelled"
    with buyer.workspace(image, budget="0.5", restore=job.id) as continued:
        assert continued.read_text("project/notes") == "saved"


def test_a_workspace_that_does_not_start_is_cancelled(cluster: Cluster, image: Path) -> None:
    with pytest.raises(matrixai.Timeout, match="has not started within 0.5 s"):
        cluster.workspace(image, name="unplaced", where="cores > 1000", timeout=0.5)
    assert cluster.job("unplaced").status().state == "cancelled"
    options: Any = {"retries": 1}
    with pytest.raises(matrixai.UsageError, match="no option 'retries'"):
        cluster.workspace(image, **options)


@pytest.mark.usefixtures("environment")
def test_the_manuals_example_prints_what_its_comments_say(image: Path, capsys: pytest.CaptureFixture[str]) -> None:
    example = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]
    exec(example.replace("python:3.12-slim", str(image)), {})  # noqa: S102
    assert capsys.readouterr().out.split() == " ".join(re.findall(r"print\(.*# (.*)", example)).split()
