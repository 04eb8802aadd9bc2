"""A reward that runs generated Python code against each example's tests, in a sandbox of bubblewrap (`bwrap`).

    matrixai train --model MODEL --data exercises.jsonl --reward unit_tests.py --budget 5

Each row has a `prompt`, and a column `tests` with assertions. Completions come from other people's machines, so this file
never runs them itself. The sandbox has no network, no environment variables and no files apart from the read-only `/usr`.
"""

import re
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import Any

SECONDS = 5
SANDBOX = [
    *("bwrap", "--unshare-all", "--unshare-user", "--disable-userns", "--die-with-parent", "--new-session", "--clearenv"),
    *("--uid", "65534", "--cap-drop", "ALL", "--ro-bind", "/usr", "/usr"),
    *("--symlink", "usr/lib", "/lib", "--symlink", "usr/lib64", "/lib64", "--remount-ro", "/", "--chdir", "/"),
    *("/usr/bin/prlimit", "--as=1000000000", "--nproc=32", "/usr/bin/python3", "-I", "-"),
]


def succeeds(program: str) -> bool:
    """Returns whether a program reaches its end. The random exit status keeps a plain `exit()` from passing."""
    status = 3 + secrets.randbelow(100)
    source = f"{program}\nimport os\nos._exit({status})\n".encode()
    try:
        ended = subprocess.run(SANDBOX, input=source, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=SECONDS, check=False)
    except subprocess.TimeoutExpired:
        return False
    return ended.returncode == status


def passes_tests(completions: list[Any], tests: list[str], **kwargs: Any) -> list[float]:
    texts = [completion if isinstance(completion, str) else completion[0]["content"] for completion in completions]
    code = [block[1] if (block := re.search(r"```(?:python)?\n(.*?)```", text, re.DOTALL)) else text for text in texts]
    with ThreadPoolExecutor(4) as pool:
        return [float(passed) for passed in pool.map(succeeds, map("{}\n{}".format, code, tests))]


if not succeeds(""):
    raise RuntimeError("the sandbox does not start: install bubblewrap 0.8 or later, and allow user namespaces")
