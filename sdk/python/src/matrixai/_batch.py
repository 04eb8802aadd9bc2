"""A handle to an inference batch, which is a directory with requests, answers and their proof."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import _infer_options, _options
from ._answers import Answer, InputSummary, Verification, answer_of, input_of, verification_of
from ._errors import LocalError, UsageError
from ._infer_options import MachineOptions
from ._job import Job
from ._options import FilePath
from ._program import Program

if TYPE_CHECKING:
    from typing_extensions import Unpack

# The time that an interrupted program gets to release the machines of a model in stages and to write its answers.
_GRACE_S = 30.0


@dataclass(frozen=True)
class Batch:
    """A batch from `Cluster.infer` or `Cluster.batch`. Each method may raise `MatrixAIError`."""

    directory: Path
    _program: Program = field(repr=False, compare=False)

    def results(self) -> list[Answer]:
        """Returns the outcome of every request as of the last `infer` or `resume`, in the order of the input.

        Raises:
            LocalError: The directory's files cannot be read or do not belong together.
        """
        try:
            requests, output, errors = (
                # Avoid `splitlines`, because JSON strings may contain an unescaped U+2028.
                (self.directory / name).read_bytes().decode().split("\n")
                for name in ("proof/input.jsonl", "output.jsonl", "errors.jsonl")
            )
            # Both files are in the order of the input, but only errors name their line.
            failed = {value["error"]["line"]: value for value in map(json.loads, filter(None, errors))}
            lines = [number for number, line in enumerate(requests, 1) if line.strip() and number not in failed]
            answered = dict(zip(lines, map(json.loads, filter(None, output)), strict=True))
            return [answer_of(value) for _, value in sorted({**answered, **failed}.items())]
        except (OSError, ValueError, LookupError, TypeError) as error:
            raise LocalError(f"cannot read the answers in {self.directory}: {error}") from error

    def resume(
        self, *, detach: bool = False, timeout: float | None = None, **options: Unpack[MachineOptions]
    ) -> BatchStatus:
        """Collects the answers of the batch's jobs, waiting for those that are running, and computes the missing ones.

        No answer is paid for twice. Without `budget`, `own_machines` or `here`, the call only collects.

        Args:
            detach: Whether to collect the answers so far and return, instead of waiting for a job.
            timeout: The maximum time to wait, in seconds.
            options: See `MachineOptions`.

        Raises:
            Refused: Answers are missing although no job is running, and the options pay for no machine.
            Timeout: The batch did not finish within `timeout`.
        """
        args = _infer_options.arguments(options, MachineOptions)
        args += [] if _infer_options.names_machines(options) else ["--budget=0"]
        return run(self, args, bool(options.get("here")), detach, timeout)

    def verify(
        self,
        *,
        quick: bool = False,
        all: bool = False,
        answers: Sequence[str] = (),
        model: FilePath | None = None,
        cluster_id: str | None = None,
        coordinators: Sequence[str] = (),
    ) -> Verification:
        """Checks the batch's proof without a cluster, and by default recomputes 16 random answers on this computer.

        Args:
            quick: Whether to recompute no answer, so that the model is not needed.
            all: Whether to recompute every answer.
            answers: The `custom_id`s of the requests whose answers are recomputed.
            model: The model's path or name, if it has moved.
            cluster_id: The id of the cluster from which the proof must come. Anybody can create a cluster.
            coordinators: The node keys of which a majority must have signed, instead of the genesis members.

        Raises:
            Refused: The proof does not hold ("unproven").
        """
        args = [flag for flag, is_set in {"--quick": quick, "--all": all}.items() if is_set]
        args += [f"--answer={name}" for name in _options.listed("answers", answers)]
        args += [f"--coordinator={key}" for key in _options.listed("coordinators", coordinators)]
        args += [] if model is None else [f"--model={os.fspath(model)}"]
        args += [] if cluster_id is None else [f"--cluster-id={cluster_id}"]
        return verification_of(self._program.ask("proof", "verify", *args, str(self.directory)))


@dataclass(frozen=True)
class BatchStatus(Batch):
    """A `Batch` with its totals at the time when `infer` or `resume` returned."""

    requests: int
    answered: int
    failed: int
    """The number of invalid or failed requests."""
    unanswered: int
    """The number of requests that have no answer yet."""
    prompt_tokens: int
    completion_tokens: int
    jobs: tuple[Job, ...]
    """The batch's jobs, oldest first. A batch that runs with `here` reports none."""
    is_open: bool
    """Whether one of the jobs is still waiting or running."""
    cost: Decimal
    """The MAI that the jobs have cost or still reserve, including fees."""
    checks: int
    """The number of sampled answers."""
    equal: int
    """The number of sampled answers that a machine of another owner has confirmed."""
    unchecked: int
    """The number of sampled answers that no machine could check."""
    rejected: tuple[str, ...]
    """The ids of the machines whose answers were discarded."""
    truncated: int = 0
    """The number of answers that end because they have reached their token limit."""
    input: InputSummary | None = None
    """How the input was read, or None for a batch that an earlier release has begun."""


def existing(directory: FilePath, program: Program) -> Batch:
    """Returns the batch in a directory, or raises `UsageError` if there is none."""
    path = Path(_options.local_path(directory))
    if not (path / "proof" / "inference.json").is_file():
        raise UsageError(f"{path} holds no batch: start one with `infer`")
    return Batch(path, program)


def run(batch: Batch, args: Sequence[str], here: bool, detach: bool, timeout: float | None) -> BatchStatus:
    """Runs `matrixai infer` on the batch's directory."""
    command = ["infer", f"--out={batch.directory}", *args]
    command += [] if here else ["--yes"]
    command += ["--detach"] if detach else []
    value = batch._program.ask(*command, timeout_s=timeout, remarks=True, grace_s=_GRACE_S)
    market: dict[str, Any] = value.get("market", {})
    return BatchStatus(
        batch.directory,
        batch._program,
        requests=value["requests"],
        answered=value["answered"],
        failed=value["failed"],
        unanswered=value["unanswered"],
        prompt_tokens=value["prompt_tokens"],
        completion_tokens=value["completion_tokens"],
        jobs=tuple(Job(id, batch._program) for id in market.get("jobs", ())),
        is_open=bool(market.get("open_jobs")),
        cost=Decimal(market.get("cost", 0)),
        checks=market.get("checks", 0),
        equal=market.get("equal", 0),
        unchecked=market.get("unchecked", 0),
        rejected=tuple(market.get("rejected", ())),
        truncated=value.get("truncated", 0),
        input=input_of(value),
    )
