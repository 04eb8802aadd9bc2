"""The first Python example that users see runs as it is written."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from live import DEADLINE_S

PAGE = Path(__file__).resolve().parents[3] / "README.md"


@pytest.mark.usefixtures("environment")
def test_the_example_prints_what_its_comments_say() -> None:
    example = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]
    assert len(example.splitlines()) <= 10
    Path("example.py").write_text(example)
    done = subprocess.run(
        [sys.executable, "example.py"], capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == " ".join(re.findall(r"print\(.*# (.*)", example)).split()
