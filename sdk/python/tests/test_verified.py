"""Verified programs and the virtual machine."""

import subprocess
from pathlib import Path

import pytest
from live import DEADLINE_S

from matrixai import Cluster, UsageError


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


def test_map_refuses_a_module(cluster: Cluster) -> None:
    with pytest.raises(UsageError, match="takes no module"):
        cluster.map(abs, [-1], wasm="pi.wasm")
