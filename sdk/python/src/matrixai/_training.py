"""The options, the data and the result of `matrixai train`."""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, TypeAlias, TypedDict, cast

from . import _infer_options, _rewards, _tables, _tracking
from ._answers import InputSummary, Verification, input_of, verification_of
from ._errors import Refused, UsageError
from ._job import Job
from ._options import FilePath, Money, location
from ._program import Program
from ._rewards import Reward

Examples: TypeAlias = FilePath | Iterable[Mapping[str, Any]] | _tables.Table
"""A data file, directory, pattern or `hf://datasets/` URL, or rows, such as a list of dictionaries, a DataFrame or a data set of the `datasets` library."""

# The time that an interrupted local training gets to save its weights.
_GRACE_S = 60.0
# The program ends a training whose rewards have failed for this many groups in a row.
_FAILED_GROUPS_MAX = 32


class TrainingOptions(TypedDict, total=False):
    """Keyword arguments of `train`. Each matches the `matrixai train` option of that name."""

    budget: Money
    """Rents machines, without asking, and spends at most this, including fees."""
    own_machines: bool
    """Trains free of charge on the machines that the account owns or borrows. The result is not called verified."""
    here: bool
    """Trains on this computer, which needs no cluster and no account."""
    threads: int
    device: str
    machines: int
    where: str
    verifiers: str
    trust: Sequence[str]
    """Encrypts the job for the machines of these owners: "self", full account ids or public keys."""
    disclose: bool
    """With `trust`, lets a dispute show the coordinators the inputs of the disputed step."""
    name: str
    project: str
    """The project under which usage reports list the job. It is public, and replaces that of the `Cluster`."""
    public: bool
    tensorboard: FilePath
    """The directory, outside `out`, to which TensorBoard event files are written during the training."""
    callback: _tracking.MetricsCallback
    """A function that is called with each step's number and metrics during the training, in the calling thread."""

    objective: Literal["sft", "dpo", "grpo"]
    """By default, "grpo" with a reward, "dpo" if the data has chosen and rejected answers, and otherwise "sft"."""
    beta: float
    reward: Reward | Sequence[Reward]
    """One or several rewards, such as "number", the path of a program, or a function, which runs in this process."""
    reward_weights: Sequence[float]
    """The weight of each reward. By default all are 1."""
    reward_wait: int | str
    """The longest time, in seconds or as in "20m", for which machines wait for functions between two checkpoints."""
    attach: str
    """The id of a running job whose reward functions this call supplies again, instead of submitting a job."""
    group: int
    max_tokens: int
    reward_fuel: int

    revision: str
    method: Literal["lora", "full"]
    rank: int
    alpha: float
    targets: Sequence[str]
    adapter: FilePath
    merge: bool
    precision: Literal["f32", "int8"]
    recompute: bool

    columns: Mapping[str, str]
    """The columns that hold the fields of an example, such as {"prompt": "task", "chosen": "correct"}."""
    raw: bool
    """Trains answers as plain continuations of their prompts, without the chat template."""
    sequence: int
    shard_size: int | str
    validation_fraction: float
    seed: int
    sync: Literal["step", "rounds"]
    batch: int
    steps: int
    epochs: float
    learning_rate: float
    schedule: str
    warmup: int
    weight_decay: float
    clip: float
    patience: int


@dataclass(frozen=True)
class Evaluation:
    """The figures of a DPO or GRPO training after some steps. Those of the other objective are None."""

    step: int
    examples: int
    length: float
    """The mean number of tokens in a completion or an answer."""
    reward: float | None = None
    margin: float | None = None
    ranked_correctly: float | None = None
    """The fraction of the pairs whose margin is positive."""


@dataclass(frozen=True)
class TrainedModel:
    """The result of `Cluster.train`."""

    directory: Path
    """The directory of the adapter or the model, which `Cluster.infer`, peft and transformers accept."""
    job: Job | None
    """The job, or None after a training with `here`."""
    cost: Decimal
    """The MAI that the job has cost, including fees."""
    evaluations: tuple[Evaluation, ...]
    """The evaluations of DPO or GRPO, from before the first step to after the last one."""
    failed_groups: int
    """The number of GRPO's groups that were skipped because a reward failed."""
    input: InputSummary | None
    details: Mapping[str, Any] = field(repr=False)
    """The whole result, as `matrixai train --output json` prints it."""
    _program: Program = field(repr=False, compare=False)

    def verify(self, *, all: bool = False, cluster_id: str | None = None) -> Verification:
        """Checks the job's proof without a cluster, and replays the last segment on this computer, or `all` of them.

        Raises:
            Refused: The proof does not hold ("unproven").
            UsageError: The training ran with `here`, so it has no proof.
        """
        if self.job is None:
            raise UsageError("a training with here=True has no proof")
        args = (["--all"] if all else []) + ([] if cluster_id is None else [f"--cluster-id={cluster_id}"])
        return verification_of(self._program.ask("proof", "verify", *args, str(self.directory)))


def run(
    program: Program, model: FilePath, data: Examples, out: Path, timeout: float | None, options: TrainingOptions
) -> TrainedModel:
    """Runs `matrixai train` until the model is saved."""
    plain: dict[str, Any] = dict(options)
    rewards, targets = plain.pop("reward", None) or [], plain.get("targets")
    weights = plain.pop("reward_weights", None)
    if targets is not None and not isinstance(targets, str):
        plain["targets"] = ",".join(targets)
    callback = plain.pop("callback", None)
    columns = plain.pop("columns", None) or {}
    if not isinstance(columns, Mapping):
        raise UsageError('columns must be a dictionary, such as {"prompt": "task"}')
    args = _infer_options.arguments(plain, TrainingOptions)
    args += [f"--column={part}={name}" for part, name in columns.items()]
    if not options.get("here"):
        if not _infer_options.names_machines(cast("_infer_options.MachineOptions", options)):
            raise UsageError("a training needs machines: pass budget, own_machines=True or here=True")
        args.append("--yes")
    with (
        _rewards.arguments(rewards, weights) as reward_args,
        _data_file(data) as path,
        _tracking.forwarded(callback) as (tracking, deliver),
    ):
        args += reward_args
        command = ["train", f"--model={os.fspath(model)}", f"--data={path}", f"--out={out}", *args]
        value = program.ask(*command, *tracking, timeout_s=timeout, remarks=True, grace_s=_GRACE_S, on_wait=deliver)
    objective, escrow = value.get("objective", {}), value.get("escrow", {})
    failed, has_function = objective.get("failed_groups", 0), any(map(callable, _rewards.listed(rewards)))
    if has_function and value.get("ended_early") and failed >= _FAILED_GROUPS_MAX:
        text = f"job {value['job']} has ended early, after the rewards of {failed} groups had failed. {out} has its last model"
        raise Refused(text, "interrupted")
    known = Evaluation.__annotations__
    return TrainedModel(
        out,
        job=Job(value["job"], program) if "job" in value else None,
        cost=Decimal(escrow.get("paid", 0)) + Decimal(escrow.get("fees", 0)),
        evaluations=tuple(
            Evaluation(**{name: figure for name, figure in entry.items() if name in known})
            for entry in objective.get("evaluations", ())
        ),
        failed_groups=failed,
        input=input_of(value),
        details=value,
        _program=program,
    )


@contextmanager
def _data_file(data: Examples) -> Iterator[str]:
    """Yields the path of a data file. Rows are written to a private temporary directory."""
    if isinstance(data, str | os.PathLike):
        yield location(data)
        return
    items = _tables.rows(data) if _tables.is_table(data) else cast("Iterable[Any]", data)
    with _tables.rows_file(items, "examples.jsonl") as path:
        yield path
