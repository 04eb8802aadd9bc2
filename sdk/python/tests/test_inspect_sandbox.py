"""Inspect's conformance checks of sandboxes, and a whole evaluation."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from images import busybox_image
from inspect_ai.util import SandboxUnavailableError, SandboxUserUnsupportedError
from inspect_ai.util._sandbox import self_check
from live import DEADLINE_S, Live

from matrixai import Cluster
from matrixai.inspect_sandbox import WorkspaceSandbox

PAGE = Path(__file__).resolve().parents[3] / "docs/use/python-workspaces.md"
# Root ignores the permissions of files, so these checks need an image with another user.
UNPRIVILEGED = {
    "test_read_file_not_allowed",
    "test_write_binary_file_without_permissions",
    "test_write_text_file_without_permissions",
}
# These checks mostly wait, and share no files with the others.
WAITING = {"test_exec_timeout", "test_exec_timeout_kills_process", "test_exec_timeout_kills_child_processes"}
SWITCHING_USERS = {"test_exec_as_user", "test_read_file_as_user", "test_write_file_as_user"}
EVALUATION = """
from inspect_ai import eval
from inspect_ai.model import ModelOutput, ModelUsage, get_model

call = ModelOutput.for_tool_call("mockllm/model", "bash", {"command": "wc -l < words.txt"})
outputs = [call, ModelOutput.from_content("mockllm/model", "3")]
for output in outputs:
    output.usage = ModelUsage()
(log,) = eval("task.py", model=get_model("mockllm/model", custom_outputs=outputs), display="none")
assert log.status == "success", log.error
print(repr(next(message.text for message in log.samples[0].messages if message.role == "tool")))
"""


async def run_checks(sandbox: WorkspaceSandbox, names: set[str], failures: dict[str, Exception | None]) -> None:
    async def check(name: str) -> None:
        try:
            await getattr(self_check, name)(sandbox)
            failures[name] = None
        except Exception as error:  # noqa: BLE001 (The check's own test raises it again.)
            failures[name] = error

    async with anyio.create_task_group() as group:
        for name in sorted(names & WAITING):
            group.start_soon(check, name)
        for name in sorted(names - WAITING):
            await check(name)


@pytest.fixture(scope="module")
def failures(live: Live, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Exception | None]:
    """Runs all checks, and returns the exception of each, or None if it has passed."""
    found: dict[str, Exception | None] = {}
    for user, names in {"root": set(self_check.__all__) - UNPRIVILEGED, "ada": UNPRIVILEGED}.items():
        with live.cluster("owner").workspace(busybox_image(tmp_path_factory.mktemp(user) / "box.tar", user)) as box:
            anyio.run(run_checks, WorkspaceSandbox(box), names, found)
    return found


@pytest.mark.parametrize("name", self_check.__all__)
def test_self_check(failures: dict[str, Exception | None], name: str) -> None:
    if name in SWITCHING_USERS and os.geteuid() != 0:
        pytest.skip("only a worker that runs as root is certain to have several user ids")
    if (error := failures[name]) is not None:
        raise error


def test_cancellation_and_failures_follow_inspects_contract(cluster: Cluster, tmp_path: Path) -> None:
    async def use(sandbox: WorkspaceSandbox) -> None:
        async def wait_until_sleeping(wanted: bool) -> None:
            with anyio.fail_after(DEADLINE_S):
                while (await sandbox.exec(["pidof", "sleep"])).success != wanted:
                    pass

        async with anyio.create_task_group() as group:
            group.start_soon(sandbox.exec, ["sleep", "600"])
            await wait_until_sleeping(True)
            group.cancel_scope.cancel()
        await wait_until_sleeping(False)

        assert (await sandbox.exec(["missing"])).returncode == 127
        with pytest.raises(SandboxUserUnsupportedError, match="only root"):
            await sandbox.exec(["true"], user="root")
        await WorkspaceSandbox.sample_cleanup("task", None, {"default": sandbox}, interrupted=True)
        with pytest.raises(SandboxUnavailableError):
            await sandbox.exec(["true"])

    with cluster.workspace(busybox_image(tmp_path / "box.tar", "ada")) as box:
        anyio.run(use, WorkspaceSandbox(box))


@pytest.mark.usefixtures("environment")
def test_the_manuals_task_runs_through_the_entry_point(cluster: Cluster, tmp_path: Path) -> None:
    task = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
    Path("task.py").write_text(task.replace("python:3.12-slim", "settings.json"))
    settings = {"image": str(busybox_image(tmp_path / "box.tar")), "name": "evaluated"}
    Path("settings.json").write_text(json.dumps(settings))
    variables = os.environ | {"XDG_DATA_HOME": str(tmp_path / "data")}
    command = [sys.executable, "-c", EVALUATION]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-1] == repr("3\n")
    assert cluster.job("evaluated").status().state == "cancelled"
