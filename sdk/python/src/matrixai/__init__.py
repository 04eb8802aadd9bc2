"""Run programs and Python functions on a MatrixAI cluster. Everything begins with `Cluster`.

The package drives the `matrixai` program, so keys, signatures and uploads exist only there. What that program remarks
on a new job (why it waits, what it may cost) goes to the logger "matrixai" as warnings.
"""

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
from ._job import Job
from ._options import Duration, JobOptions, Money
from ._records import Agreement, KeptFile, Status, Task
from ._rent import Rent

__all__ = [
    "Agreement",
    "Cluster",
    "Duration",
    "Job",
    "JobFailed",
    "JobOptions",
    "KeptFile",
    "LocalError",
    "MatrixAIError",
    "Money",
    "OutcomeUnknown",
    "Refused",
    "RemoteError",
    "Rent",
    "Status",
    "Task",
    "Timeout",
    "Unreachable",
    "UnsafeResult",
    "UsageError",
]
