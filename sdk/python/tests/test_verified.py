"""Verified programs and the virtual machine."""

import subprocess
from pathlib import Path

import pytest
from live import DEADLINE_S

from matrixai import Cluster, JobFailed, Refused, Reruns, Status, UsageError
from matrixai._job import ensure_checked


def test_a_module_repeats_its_result_for_the_same_seed(cluster: Cluster, tmp_path: Path) -> None:
    source, module = Path(__file__).parents[3] / "deploy/examples/pi.c", tmp_path / "pi.wasm"
    subprocess.run(["clang", "--target=wasm32-wasi", "-O2", source, "-o", module], check=True)
    jobs = [cluster.submit(["20000"], wasm=module, seed=seed) for seed in (1, 1, 2)]
    reruns = [job.wait(DEADLINE_S).reruns for job in jobs]
    first, again, other = (job.results()[0].stdout for job in jobs)
    assert first == again != other
    assert reruns[0] and reruns[0] == reruns[1] and (reruns[0].fuel or 0) > 20_000


def test_a_verified_job_reports_its_checks(cluster: Cluster) -> None:
    reruns = cluster.submit(["echo", "1.5"], verify=True, tolerance=1e-6).wait(DEADLINE_S).reruns
    assert reruns and (reruns.sampled, reruns.rejected, reruns.fuel) == (1, (), None)
    with pytest.raises(UsageError, match="share"):
        cluster.submit(["true"], verify=5)


def test_a_required_check_refuses_a_job_without_verifiers(cluster: Cluster) -> None:
    with pytest.raises(Refused, match="--verifiers QUERY|--require-check"):
        cluster.submit(["true"], verify=True, verifiers="false", require_check=True)


@pytest.mark.parametrize(("sampled", "unchecked"), [(0, 0), (3, 1)])
def test_a_required_check_fails_a_job_that_was_not_fully_checked(sampled: int, unchecked: int) -> None:
    def status(sampled: int, unchecked: int) -> Status:
        reruns = Reruns(sampled, sampled - unchecked, unchecked, (), True, None)
        return Status("1", "a", "completed", "", 3, 3, 0, reruns)

    ensure_checked(status(3, 0))
    with pytest.raises(JobFailed) as caught:
        ensure_checked(status(sampled, unchecked))
    assert caught.value.code == "unchecked"


def test_map_refuses_a_module(cluster: Cluster) -> None:
    with pytest.raises(UsageError, match="takes no module"):
        cluster.map(abs, [-1], wasm="pi.wasm")
