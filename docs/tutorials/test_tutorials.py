"""Runs the commands of each tutorial, and checks their exit status and their output.

    MATRIXAI_BIN=target/debug/matrixai pytest docs/tutorials

`transcript.py` describes how the commands are read and which parts of the output are compared.
Each tutorial runs in an empty home directory and sends traffic only to loopback. It runs as it is
written, except for these substitutions:

- Each fixed port is replaced with a free one.
- The model from Hugging Face is replaced with a tiny local model. That model is too small to learn
  from 16 steps, so it is trained on the tutorial's data beforehand. The test therefore checks the
  commands, the payment and the proof, but not how well a fine-tune learns. One machine would train
  that model fastest, so the test also requests the mode and the machines that the tutorial gets.
- The self-test of `matrixai up` is replaced with a shorter training job.

The container image needs no substitute, because the tutorials build it locally. Their `sh` blocks,
which install packages or name an image on Docker Hub, are not run.
"""

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from terminal import DEADLINE_S, Reader
from transcript import Step, parse

TUTORIALS = Path(__file__).resolve().parent
EXAMPLES = TUTORIALS.parents[1] / "deploy/examples"
HUB_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
FIXED_PORT = re.compile(r"(?<=:)(?:76|80)\d\d\b")
SHORT_SELF_TEST = {"rounds": "2", "virtual_workers": "3", "target": "0.5"}


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Returns the environment of a new user who has `matrixai` installed."""
    home, programs = tmp_path / "home", tmp_path / "bin"
    home.mkdir()
    programs.mkdir()
    (programs / "matrixai").symlink_to(Path(os.environ["MATRIXAI_BIN"]).resolve(strict=True))
    variables = {
        "HOME": str(home),
        "PATH": f"{programs}:{os.environ['PATH']}",
        "LANG": "C.UTF-8",
        "TERM": "dumb",
        "HF_HUB_OFFLINE": "1",
    }
    yield variables
    # The worker of `share` leaves its terminal's process group, so a failed test must stop it.
    if (home / ".config/matrixai-share").exists():
        matrixai(variables, "share --remove --no-service")


def matrixai(environment: dict[str, str], arguments: str) -> None:
    """Runs a subcommand in the home directory."""
    command = ["matrixai", *arguments.split()]
    subprocess.run(
        command, cwd=environment["HOME"], env=environment, timeout=DEADLINE_S, check=True
    )


def with_free_ports(text: str, reservations: contextlib.ExitStack) -> str:
    """Replaces each fixed port with a free one, which stays reserved until the stack is closed."""
    ports = {}
    for fixed in set(FIXED_PORT.findall(text)):
        # With SO_REUSEADDR, a server can listen on the port, but nobody else is assigned it.
        reservation = reservations.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        ports[fixed] = str(reservation.getsockname()[1])
    return FIXED_PORT.sub(lambda match: ports[match[0]], text)


def with_tiny_model(text: str, environment: dict[str, str]) -> str:
    """Trains a tiny model on the tutorial's data, if any, and uses it in place of the base model."""
    home = Path(environment["HOME"])
    shape = "--layers 1 --width 32 --heads 2 --inner 64"
    if "$ matrixai train" not in text:
        matrixai(environment, f"train --here --data example:stories {shape} --steps 1 --out tiny")
        return text.replace(f"MODEL={HUB_MODEL}", "MODEL=~/tiny")
    data = next(step for step in parse(text) if step.action == "file")
    (home / data.text).write_text(data.shown)
    matrixai(environment, f"train --here --data {data.text} {shape} --steps 600 --out tiny")
    text = re.sub(r" (--plan|--yes)$", r" --sync step --machines 3 \1", text, flags=re.MULTILINE)
    return text.replace(f"MODEL={HUB_MODEL}", "MODEL=~/tiny")


def with_short_self_test(text: str, home: Path) -> str:
    """Gives `matrixai up` a shortened copy of its default job."""
    job = (EXAMPLES / "digits.toml").read_text()
    for key, value in SHORT_SELF_TEST.items():
        job = re.sub(rf"^{key} = .*", f"{key} = {value}", job, flags=re.MULTILINE)
    (home / "digits.toml").write_text(job)
    shutil.copy(EXAMPLES / "digits.csv.gz", home)
    return text.replace("$ matrixai up ", "$ matrixai up --job ~/digits.toml ")


def require_containers() -> None:
    """Skips the test if this machine cannot build an image or run a container."""
    for program in ("crun", "busybox", "umoci"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    probe = "unshare --map-root-user --mount --net --pid --fork --mount-proc true"
    if subprocess.run(probe.split(), capture_output=True, check=False).returncode:
        pytest.skip("this machine does not allow the namespaces of a container")


def local_chain_directory() -> Path:
    """Returns the directory of `matrixai-local-chain`, or skips the test if it is not installed."""
    search = f"{os.environ['PATH']}:{Path.home()}/.cache/matrixai-ci/bin"
    if not (program := shutil.which("matrixai-local-chain", path=search)):
        pytest.skip("matrixai-local-chain is not installed")
    return Path(program).parent


def start_bucket(directory: Path, cleanup: contextlib.ExitStack) -> dict[str, str]:
    """Starts an S3 server that stops when the stack is closed, and returns the variables for it."""
    if not shutil.which("weed"):
        pytest.skip("SeaweedFS is not installed")
    command = [sys.executable, str(TUTORIALS.parents[1] / ".ci/bucket.py"), str(directory)]
    server = cleanup.enter_context(
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    )
    assert server.stdout
    return dict(json.loads(server.stdout.readline()))


@pytest.mark.parametrize("page", sorted(TUTORIALS.glob("*.md")), ids=lambda page: page.stem)
def test_a_reader_can_complete_the_tutorial(page: Path, environment: dict[str, str]) -> None:
    text, home = page.read_text(), Path(environment["HOME"])
    if "--image" in text:
        require_containers()
    if "$ matrixai-local-chain" in text:
        environment["PATH"] += f":{local_chain_directory()}"
    if HUB_MODEL in text:
        text = with_tiny_model(text, environment)
    with contextlib.ExitStack() as cleanup:
        if "s3://" in text:
            environment |= start_bucket(home.parent / "s3", cleanup)
        steps = parse(with_free_ports(with_short_self_test(text, home), cleanup))
        assert sum(step.action != "file" for step in steps) == len(
            re.findall(r"^\$ |^<!-- test: interrupt", text, re.MULTILINE)
        ), "a command is outside a `console` block"
        reader = cleanup.enter_context(contextlib.closing(Reader(home, environment)))
        for step in steps:
            reader.follow(step)


@pytest.mark.parametrize(
    ("output", "missing"),
    [
        ("job  0123456789 took 12.5 s\na note\n25 primes\n", None),
        ("job 0123456789 took 12.5 s\n26 primes\n", "25 primes"),
        ("25 primes\njob 0123456789 took 12.5 s\n", "25 primes"),
        ("job 0123456789 failed after 12.5 s\n25 primes\n", "job 5c1e09ab77 took 3 ms"),
    ],
)
def test_ids_and_times_may_differ_but_words_counts_and_order_may_not(
    output: str, missing: str | None
) -> None:
    step = Step("run", "count", "job 5c1e09ab77 took 3 ms\n...\n25 primes\n")
    assert step.missing_line(output) == missing
