"""Run programs, Python functions and language models on a MatrixAI cluster. The entry point is `Cluster`.

The package runs the `matrixai` program, which handles all keys, signatures and uploads. The program's messages about a
new job, such as why it is waiting and what it may cost, are logged as warnings to the logger "matrixai".
"""

from contextlib import suppress as _suppress

from ._answers import Answer, InferencePlan, InputSummary, Verification
from ._batch import Batch, BatchStatus
from ._catalog import Catalog, Listing
from ._cluster import Cluster
from ._errors import (
    JobFailed,
    LocalError,
    MatrixAIError,
    OutcomeUnknown,
    Refused,
    RemoteError,
    Timeout,
    Unreachable,
    UnsafeResult,
    UsageError,
)
from ._executor import Executor, ExecutorStatus
from ._infer_options import InferenceOptions, MachineOptions, Requests
from ._job import Job
from ._options import Duration, JobOptions, Money
from ._pools import Pool, PoolMember, Pools
from ._records import Agreement, KeptFile, Reruns, Status, Task
from ._rent import Rent
from ._storage import Storage, StoredItem, Volume
from ._teams import Member, Usage, UsageColumn, UsageRow
from ._tracking import MetricsCallback
from ._training import Evaluation, Examples, TrainedModel, TrainingOptions
from ._workspace import CommandFailed, CommandResult, CommandTimeout, Workspace, WorkspaceOptions

# This registers the backend "matrixai" if joblib is installed.
with _suppress(ImportError):
    from . import _joblib  # noqa: F401

__all__ = [
    "Agreement",
    "Answer",
    "Batch",
    "BatchStatus",
    "Catalog",
    "Cluster",
    "CommandFailed",
    "CommandResult",
    "CommandTimeout",
    "Duration",
    "Evaluation",
    "Examples",
    "Executor",
    "ExecutorStatus",
    "InferenceOptions",
    "InferencePlan",
    "InputSummary",
    "Job",
    "JobFailed",
    "JobOptions",
    "KeptFile",
    "Listing",
    "LocalError",
    "MachineOptions",
    "MatrixAIError",
    "Member",
    "MetricsCallback",
    "Money",
    "OutcomeUnknown",
    "Pool",
    "PoolMember",
    "Pools",
    "Refused",
    "RemoteError",
    "Rent",
    "Requests",
    "Reruns",
    "Status",
    "Storage",
    "StoredItem",
    "Task",
    "Timeout",
    "TrainedModel",
    "TrainingOptions",
    "Unreachable",
    "UnsafeResult",
    "Usage",
    "UsageColumn",
    "UsageError",
    "UsageRow",
    "Verification",
    "Volume",
    "Workspace",
    "WorkspaceOptions",
]
