"""Python functions as the rewards of GRPO, on this computer and on rented machines."""

import asyncio
import functools
import itertools
import json
import runpy
import shutil
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import pytest

import matrixai
from matrixai import Cluster, _reward_host, _rewards

PROMPTS = [{"prompt": f"sky {number}", "answer": "blue"} for number in range(20)]
OPTIONS: Any = {"max_tokens": 6, "steps": 8, "batch": 4, "learning_rate": 0.01, "validation_fraction": 0, "seed": 1}
FUNCTION = """
def is_right(completions, answer, **kwargs):
    return [text == wanted for text, wanted in zip(completions, answer)]
"""
# The script has a function with TRL's parameter too, and reads its input without `sys.stdin`.
SCRIPT = f"""{FUNCTION}
import json
group = json.loads(input())
print(is_right(group["completions"], [group["example"]["answer"]] * 8))
"""
SPAWNING = """
import multiprocessing

def is_blue(text):
    return text == "blue"

def is_right(completions):
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        return pool.map_async(is_blue, completions).get(30)
"""


def adapter(trained: matrixai.TrainedModel) -> bytes:
    return (trained.directory / "adapter_model.safetensors").read_bytes()


def test_closures_train_the_adapter_of_the_same_built_in_rewards(buyer: Cluster, model: Path, tmp_path: Path) -> None:
    seen: list[str] = []
    notebook: dict[str, Any] = {"seen": seen}
    # A notebook's functions have no file, and belong to no module that another process could import.
    exec("contains = lambda word: lambda completions, **kwargs: seen.extend(completions) or [word in of for of in completions]", notebook)  # noqa: S102
    functions = [notebook["contains"]("blue"), notebook["contains"]("e"), "length"]
    options = {**OPTIONS, "reward_weights": [1, -0.25, 0.5]}
    built_in = buyer.train(model, PROMPTS, tmp_path / "a", reward=["regex:blue", "regex:e", "length"], here=True, **options)
    here = buyer.train(model, PROMPTS, tmp_path / "b", reward=functions, here=True, **options)
    seen.clear()
    metrics: dict[str, float] = {}
    options |= {"budget": "5", "reward_wait": "2m", "callback": lambda _, latest: metrics.update(latest)}
    rented = buyer.train(model, PROMPTS, tmp_path / "c", reward=functions, **options)
    assert "train/reward" in metrics and "eval/reward" not in metrics
    assert adapter(rented) == adapter(here) == adapter(built_in) and here.evaluations[-1] == built_in.evaluations[-1]
    assert len(seen) >= 2 * 8 * 4 * 8 and (rented.failed_groups, rented.evaluations) == (0, ())
    assert rented.details["objective"]["steps"][0]["groups_with_differing_rewards"] > 0
    verification = rented.verify(all=True)
    assert "training" in verification.confirmed and "the buyer's key" in verification.not_checked["rewards"]


def test_a_file_is_a_function_or_a_script(cluster: Cluster, model: Path, tmp_path: Path) -> None:
    options = {**OPTIONS, "steps": 2, "here": True}
    expected = adapter(cluster.train(model, PROMPTS[:4], tmp_path / "built-in", reward="regex:^blue$", **options))
    for name, source in [("function", FUNCTION), ("script", SCRIPT), ("spawning", SPAWNING)]:
        (tmp_path / f"{name}.py").write_text(source)
        assert adapter(cluster.train(model, PROMPTS[:4], tmp_path / name, reward=tmp_path / f"{name}.py", **options)) == expected


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"reward": lambda completions: 1 / 0}, r"ZeroDivisionError: division by zero \(line \d+ of test_rewards.py\)"),
        ({"reward": ["exact"], "reward_weights": [1, 2]}, "2 numbers for 1 rewards"),
        ({"reward": "exact", "callback": asyncio.sleep}, "synchronous function"),
    ],
)
def test_a_broken_reward_is_refused(cluster: Cluster, model: Path, tmp_path: Path, options: Any, reason: str) -> None:
    with pytest.raises(matrixai.UsageError, match=reason):
        cluster.train(model, PROMPTS, tmp_path, here=True, max_tokens=2, **options)


def test_the_prompts_are_those_that_the_model_has_seen(cluster: Cluster, model: Path, tmp_path: Path) -> None:
    def record(prompts: list[Any], **kwargs: Any) -> list[int]:
        seen.append(prompts[0])
        return [0] * len(prompts)

    question, reply = {"role": "user", "content": "sky", "name": "a"}, {"role": "assistant", "content": "blue"}
    cases: list[tuple[Any, Any, Any]] = [
        ({"task": "sky", "text": "other"}, {"prompt": "task"}, "sky"),
        ({"instruction": "sky", "input": "now"}, None, "sky\n\nnow"),
        ({"messages": [question, reply]}, None, [question]),
    ]
    for number, (row, columns, expected) in enumerate(cases):
        seen: list[Any] = []
        options = {**OPTIONS, "steps": 1, "batch": 1, "here": True, "columns": columns}
        cluster.train(model, [row], tmp_path / str(number), reward=record, **options)
        assert seen and all(prompt == expected for prompt in seen)


def test_a_job_whose_rewards_keep_failing_raises_an_error(buyer: Cluster, model: Path, tmp_path: Path) -> None:
    def judge(completions: list[str]) -> list[int]:
        if next(calls) >= 8:
            raise ConnectionError
        return list(range(len(completions)))

    calls = itertools.count()
    with pytest.raises(matrixai.Refused, match="rewards of .* groups had failed"):
        buyer.train(model, PROMPTS, tmp_path, reward=judge, budget="5", **{**OPTIONS, "steps": 200})


def answer(function: Callable[..., Any], row: dict[str, Any]) -> Any:
    """Returns the host's reply to a group of two completions."""
    own, other = socket.socketpair()
    with own, other, own.makefile("rb") as replies:
        host = threading.Thread(target=_reward_host.serve, args=[function, "name", other])
        host.start()
        own.sendall(json.dumps({"completions": ["a", "b"], "ids": [[1, 0], [2]], "example": row}).encode() + b"\n")
        own.shutdown(socket.SHUT_WR)
        host.join()
        assert json.loads(replies.readline()) == ["name"]
        return json.loads(replies.readline())


def test_a_function_gets_the_arguments_of_trl() -> None:
    calls: list[dict[str, Any]] = []

    async def judge(**kwargs: Any) -> list[Any]:
        calls.append(kwargs)
        return [None, float("nan")]

    chat = [{"role": "user", "content": "Hi"}]
    assert answer(judge, {"prompt": chat, "level": 3}) == answer(judge, {"question": "Hi", "matrixai_prompt": chat}) == [0, 0]
    common = {"completion_ids": [[1, 0], [2]], "trainer_state": None, "log_metric": ANY, "log_extra": ANY}
    replies = [[{"role": "assistant", "content": text}] for text in "ab"]
    assert calls == [
        {"prompts": [chat, chat], "completions": replies, "level": [3, 3], **common},
        {"prompts": ["Hi", "Hi"], "completions": ["a", "b"], "question": ["Hi", "Hi"], **common},
    ]


def test_async_functions_share_a_loop_and_keep_their_bound_arguments() -> None:
    async def scaled(completions: list[str], scale: int) -> list[int]:
        loops.add(asyncio.get_running_loop())
        return [scale] * len(completions)

    loops: set[object] = set()
    replies = [answer(functools.partial(scaled, scale=scale), {"prompt": "Hi", "scale": -1}) for scale in (2, 3)]
    assert replies == [[2, 2], [3, 3]] and len(loops) == 1


def test_the_identity_with_which_a_training_resumes_covers_bound_arguments() -> None:
    def identity(scale: int) -> bytes:
        function = functools.partial(lambda completions, scale: [scale], scale=scale)
        with _rewards.arguments(function, None) as (option,), socket.socket(socket.AF_UNIX) as connection:
            connection.connect(option.removeprefix("--reward=socket:"))
            with connection.makefile("rb") as replies:
                return replies.readline()

    assert identity(1) == identity(1) != identity(-1)


@pytest.mark.parametrize(
    ("result", "reason"),
    [(None, "must return a list"), ([1], "1 rewards for 2"), ([0, float("inf")], "not inf"), (["1", "2"], "TypeError")],
)
def test_an_invalid_result_fails_its_group(result: Any, reason: str) -> None:
    assert reason in answer(lambda completions: result, {"prompt": "Hi"})


@pytest.mark.skipif(shutil.which("bwrap") is None, reason="bubblewrap is not installed")
def test_the_example_runs_code_without_network_files_or_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "buyer.key").write_text("secret")
    monkeypatch.setenv("MATRIXAI_KEY", str(tmp_path / "buyer.key"))
    example = runpy.run_path(str(Path(__file__).parents[3] / "deploy/examples/rewards/unit_tests.py"))
    right = "def double(x): return 2 * x"
    with socket.create_server(("127.0.0.1", 0)) as server:
        rewards = {
            f"Here it is:\n```python\n{right}\n```": 1.0,
            "def double(x): return x": 0.0,
            "raise SystemExit": 0.0,
            f"{right}\nopen({str(tmp_path / 'buyer.key')!r})": 0.0,
            f"{right}\nimport os; os.environ['MATRIXAI_KEY']": 0.0,
            f"{right}\nimport socket; socket.create_connection({server.getsockname()})": 0.0,
        }
        tests = ["assert double(2) == 4"] * len(rewards)
        assert example["passes_tests"](completions=list(rewards), tests=tests) == list(rewards.values())
