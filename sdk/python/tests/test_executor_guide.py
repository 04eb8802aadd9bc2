"""The examples of the executor's guide run as they are written, with joblib, scikit-learn, Dask and Optuna."""

import re
import subprocess
import sys
from pathlib import Path

import joblib
import pytest
from live import DEADLINE_S

import matrixai

PAGE = Path(__file__).resolve().parents[3] / "docs/use/executor.md"


@pytest.mark.usefixtures("environment")
def test_the_examples_print_what_the_guide_says(tmp_path: Path, packages: str) -> None:
    blocks = re.findall(r"```python\n([^`]*)```\n\n```text\n([^`]*)```", PAGE.read_text())
    assert len(blocks) >= 6
    # The machines are on this computer, so they use its packages instead of installing them.
    script = re.sub('(, )?environment="current"', "", "\n".join(code for code, _ in blocks))
    (tmp_path / "guide.py").write_text(f"import sys\nsys.path.append({packages!r})\n{script}")
    done = subprocess.run([sys.executable, "guide.py"], capture_output=True, text=True, timeout=3 * DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout == "".join(printed for _, printed in blocks)


def test_joblib_raises_the_first_error_and_stays_usable(cluster: matrixai.Cluster) -> None:
    with cluster.executor() as pool, joblib.parallel_config(backend="matrixai", executor=pool):
        with pytest.raises(ZeroDivisionError):
            joblib.Parallel()(joblib.delayed(divmod)(1, x) for x in (1, 0, 2))
        results = joblib.Parallel(return_as="generator")(joblib.delayed(abs)(-x) for x in range(2_000))
        assert list(results) == list(range(2_000))


SCRIPT = """
import multiprocessing, os, sys
sys.path.append(sys.argv[1])
import dask.bag, dask.dataframe, joblib, matrixai, pandas

def square(x):
    return x * x

def in_a_pool():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.map(square, [3])

def nested():
    return set(joblib.Parallel(n_jobs=2)(joblib.delayed(os.getpid)() for _ in range(4))) == {os.getpid()}

def refusal(work):
    try:
        work()
    except (matrixai.UsageError, RuntimeError) as error:
        return str(error)

with matrixai.Cluster().executor(1, trust_results=True) as pool:
    assert pool.submit(in_a_pool).result() == [9]
    with joblib.parallel_config(backend="matrixai", executor=pool):
        assert joblib.Parallel()([joblib.delayed(nested)()]) == [True]
    frame = dask.dataframe.from_pandas(pandas.DataFrame({"a": range(100)}), 4)
    assert "disk shuffle" in refusal(lambda: frame.shuffle("a").compute(scheduler=pool))
    assert "disk shuffle" in refusal(lambda: dask.bag.range(9, 3).groupby(square).compute(scheduler=pool))
    with dask.config.set({"dataframe.shuffle.method": "tasks"}):
        assert len(frame.shuffle("a", force=True).compute(scheduler=pool)) == 100
    if os.fork() == 0:
        os._exit("forked" not in refusal(lambda: pool.submit(abs, 1)))
    assert os.wait()[1] == 0
"""


@pytest.mark.usefixtures("environment")
def test_nested_parallelism_works_and_a_shuffle_through_the_disk_is_refused(packages: str) -> None:
    command = [sys.executable, "-c", SCRIPT, packages]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
