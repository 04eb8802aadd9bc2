"""The sandbox "matrixai" for Inspect, the evaluation framework. Each sample gets a workspace of its own.

The extra `matrixai[inspect]` installs Inspect, which then finds this module through an entry point.
"""

import threading
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, Literal, TypeVar, cast, overload

import anyio
import anyio.to_thread
from inspect_ai.util import (
    ExecResult,
    OutputLimitExceededError,
    SandboxConnection,
    SandboxEnvironment,
    SandboxEnvironmentConfigType,
    SandboxEnvironmentLimits,
    SandboxTimeoutError,
    SandboxUnavailableError,
    SandboxUserUnsupportedError,
    sandboxenv,
)
from pydantic import BaseModel, ConfigDict

from . import _workspace
from ._cluster import Cluster
from ._errors import MatrixAIError, Timeout, UsageError
from ._workspace import DATA_BYTES_MAX, START_TIMEOUT_S, CommandTimeout, Workspace, WorkspaceOptions

__all__ = ["SandboxConfig", "WorkspaceSandbox"]

Result = TypeVar("Result")

# The exit statuses that a shell gives a command that it cannot find, or cannot start.
_NOT_FOUND, _NOT_STARTED = 127, 126


class SandboxConfig(BaseModel):
    """The settings of each sample's workspace. Except for the first two, they are those of `WorkspaceOptions`.

    Inspect stores them in its logs, so `secrets` holds only the names of environment variables.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    image: str = "python:3.12-slim"
    start_timeout: float = START_TIMEOUT_S
    """The seconds for which a sample waits for its workspace to start."""
    budget: Decimal = Decimal(0)
    """The most MAI that each sample spends. With 0, only own and borrowed machines are used."""
    rent_for: float | str | None = None
    idle: float | str | None = None
    name: str = "inspect"
    project: str | None = None
    inputs: tuple[str, ...] | None = None
    volumes: tuple[str, ...] | None = None
    internet: bool = False
    secrets: tuple[str, ...] | None = None
    trust: tuple[str, ...] | None = None
    cores: int | None = None
    gpus: float | None = None
    gpu_memory: str | None = None
    memory: int | str | None = None
    disk_gib: int | str | None = None
    where: str | None = None


@sandboxenv(name="matrixai")
class WorkspaceSandbox(SandboxEnvironment):
    """A sandbox in a workspace. The cluster and the key are those that `Cluster()` finds."""

    def __init__(self, workspace: Workspace) -> None:
        super().__init__()
        self.workspace = workspace

    @classmethod
    def default_concurrency(cls) -> int:
        """Limits the samples that run at once, and thereby the rented machines, unless `max_sandboxes` is given."""
        return 8

    @classmethod
    def config_deserialize(cls, config: dict[str, Any]) -> BaseModel:
        return SandboxConfig(**config)

    @classmethod
    async def sample_init(
        cls, task_name: str, config: SandboxEnvironmentConfigType | None, metadata: dict[str, str]
    ) -> dict[str, SandboxEnvironment]:
        options = _settings(config).model_dump()
        image, timeout = options.pop("image"), options.pop("start_timeout")
        start = partial(_workspace.start, Cluster()._program, image, timeout, cast("WorkspaceOptions", options))
        # If the sample is cancelled just as its workspace starts, the discarded object ends that workspace.
        return {"default": cls(await _in_thread(start))}

    @classmethod
    async def sample_cleanup(
        cls,
        task_name: str,
        config: SandboxEnvironmentConfigType | None,
        environments: dict[str, SandboxEnvironment],
        interrupted: bool,
    ) -> None:
        with anyio.CancelScope(shield=True):
            for environment in environments.values():
                await anyio.to_thread.run_sync(environment.as_type(cls).workspace.close)

    async def exec(
        self,
        cmd: list[str],
        input: str | bytes | None = None,
        cwd: str | None = None,
        env: dict[str, str] | None = None,
        user: str | None = None,
        timeout: int | None = None,
        timeout_retry: bool = True,
        concurrency: bool = True,
    ) -> ExecResult[str]:
        limit = min(SandboxEnvironmentLimits.MAX_EXEC_OUTPUT_SIZE, DATA_BYTES_MAX)
        run = partial(self.workspace.run, cmd, input=input, cwd=cwd, env=env, user=user, timeout=timeout or None)
        try:
            result = await _request(lambda cancel: run(output_limit=limit, cancel=cancel))
        except (PermissionError, TimeoutError):
            raise
        except OSError as error:
            status = _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_STARTED
            return ExecResult(False, status, "", f"{error.filename}: {error.strerror}\n")
        return ExecResult(result.returncode == 0, result.returncode, result.stdout, result.stderr)

    async def write_file(self, file: str, contents: str | bytes, *, user: str | None = None) -> None:
        await _request(lambda cancel: self.workspace.write(file, contents, user=user, cancel=cancel))

    @overload
    async def read_file(self, file: str, text: Literal[True] = True, *, user: str | None = None) -> str: ...

    @overload
    async def read_file(self, file: str, text: Literal[False], *, user: str | None = None) -> bytes: ...

    async def read_file(self, file: str, text: bool = True, *, user: str | None = None) -> str | bytes:
        limit = min(SandboxEnvironmentLimits.MAX_READ_FILE_SIZE, DATA_BYTES_MAX)
        data = await _request(lambda cancel: self.workspace.read_bytes(file, user=user, limit=limit, cancel=cancel))
        return data.decode() if text else data

    async def connection(self, *, user: str | None = None) -> SandboxConnection:
        if user is not None:
            raise SandboxUserUnsupportedError("`matrixai ssh` logs in only as the image's user")
        return SandboxConnection(type="matrixai", command=f"matrixai ssh {self.workspace.job.id}")


def _settings(config: SandboxEnvironmentConfigType | None) -> SandboxConfig:
    """Interprets a sandbox's configuration, in which a string names a JSON file of settings or an image."""
    if config is None:
        return SandboxConfig()
    if isinstance(config, SandboxConfig):
        return config
    if not isinstance(config, str) or config.endswith((".yaml", ".yml", "Dockerfile")):
        raise UsageError("the sandbox matrixai takes an image, a JSON file or a SandboxConfig, and builds no images")
    if config.endswith(".json"):
        return SandboxConfig.model_validate_json(Path(config).read_bytes())
    return SandboxConfig(image=config)


async def _request(call: Callable[[threading.Event], Result]) -> Result:
    """Calls a method of a workspace, and converts its errors to those that Inspect expects."""
    try:
        return await _in_thread(call)
    except CommandTimeout as error:
        raise SandboxTimeoutError(str(error), error.result.stdout + error.result.stderr, reason="command") from error
    except Timeout as error:
        raise SandboxTimeoutError(str(error), reason="no_response") from error
    except UsageError as error:
        # Inspect shows a model the ValueError that `subprocess` raises for such arguments.
        raise ValueError(str(error)) from error
    except MatrixAIError as error:
        if error.code == "unsupported_user":
            raise SandboxUserUnsupportedError(str(error)) from error
        if error.code == "too_large":
            is_own_limit = SandboxEnvironmentLimits.MAX_READ_FILE_SIZE > DATA_BYTES_MAX
            limit = "256 MiB" if is_own_limit else SandboxEnvironmentLimits.MAX_READ_FILE_SIZE_STR
            raise OutputLimitExceededError(limit, None) from error
        raise SandboxUnavailableError(str(error)) from error


async def _in_thread(call: Callable[[threading.Event], Result]) -> Result:
    """Runs a blocking call in a thread, and sets its event if the awaiting task is cancelled."""
    cancel = threading.Event()
    try:
        # Long commands must not use up the threads that the rest of Inspect shares.
        return await anyio.to_thread.run_sync(call, cancel, abandon_on_cancel=True, limiter=anyio.CapacityLimiter(1))
    finally:
        cancel.set()
