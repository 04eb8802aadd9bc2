"""CPython's own tests of executors, read from Debian's package `libpython3.11-testsuite`.

They run in a process of Debian's Python, because another build has another version of the package `test`.
"""

import os
import subprocess
import sys
from pathlib import Path

import cloudpickle
import pytest

import matrixai

PYTHON = "/usr/bin/python3"
SUITE = "test.test_concurrent_futures"
NOT_APPLICABLE = {
    "test_interpreter_shutdown": "it imports the executor's class from `concurrent.futures`",
    "test_submit_after_interpreter_shutdown": "it imports the executor's class from `concurrent.futures`",
    "test_hang_gh83386": "it imports the executor's class from `concurrent.futures`",
}
SCRIPT = f"""
import sys, unittest, matrixai
import {SUITE} as suite

class Mixin(suite.ExecutorMixin):
    worker_count = 2

    @staticmethod
    def executor_type(**arguments):
        # The tests return instances of their own classes.
        return matrixai.Cluster().executor(trust_results=True, **arguments)

    def setUp(self):
        super().setUp()
        # Some tests allow a call less time than a machine needs to start.
        list(self.executor.map(abs, range(self.worker_count)))

groups = [suite.ExecutorTest, suite.WaitTests, suite.AsCompletedTests, suite.ExecutorShutdownTest, suite.InitializerMixin]
tests = unittest.TestSuite()
for group in groups:
    bases = (group, Mixin) if issubclass(group, suite.ExecutorMixin) else (Mixin, group)
    case = type(group.__name__, (*bases, unittest.TestCase), {{}})
    tests.addTests(case(name) for name in dir(group) if name.startswith("test_") and name not in {list(NOT_APPLICABLE)})
result = unittest.TextTestRunner(verbosity=2).run(tests)
print(result.testsRun)
sys.exit(not result.wasSuccessful())
"""


@pytest.mark.usefixtures("environment")
def test_cpythons_generic_tests_pass(tmp_path: Path) -> None:
    if not any(Path("/usr/lib").glob("python3*/test/test_concurrent_futures.py")):
        pytest.skip("it needs Debian's package libpython3.11-testsuite")
    for package in (matrixai, cloudpickle):
        folder = Path(package.__file__ or "").parent
        (tmp_path / folder.name).symlink_to(folder)
    variables = {**os.environ, "PYTHONPATH": str(tmp_path)}
    done = subprocess.run([PYTHON, "-c", SCRIPT], env=variables, capture_output=True, text=True, timeout=600, check=False)
    sys.stdout.write(done.stderr)
    assert done.returncode == 0 and int(done.stdout.split()[-1]) >= 24
