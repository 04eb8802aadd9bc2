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
