"""Experiment tracking: event files as TensorBoard reads them, the callback, and the manual's example for MLflow."""

import json
import os
import re
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest
from live import DEADLINE_S, Live
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

import matrixai
from matrixai import Cluster

PAGE = Path(__file__).resolve().parents[3] / "docs/use/language-models.md"
DATA: dict[str, list[dict[str, str]]] = {
    "sft": [{"prompt": f"sky {number}", "completion": "grey"} for number in range(20)],
    "dpo": [{"prompt": f"sky {number}", "chosen": "grey", "rejected": "blue"} for number in range(20)],
    "grpo": [{"prompt": f"sky {number}", "answer": "blue"} for number in range(20)],
}
OPTIONS: dict[str, Any] = {"steps": 6, "batch": 2, "validation_fraction": 0.1, "seed": 1, "learning_rate": 0.01}
OBJECTIVES: dict[str, dict[str, Any]] = {
    "sft": {"sync": "step"},
    "dpo": {},
    "grpo": {"reward": "length", "max_tokens": 4, "group": 2},
}
# The metric that both the steps and the evaluations of each objective have.
SCORES = {"sft": "loss", "dpo": "margin", "grpo": "reward"}
READ_MLFLOW = """
client = mlflow.MlflowClient()
history = client.get_metric_history(mlflow.last_active_run().info.run_id, "train/loss")
assert sorted((point.step, point.value) for point in history) == list(enumerate(trained.details["losses"], 1))
"""

Curves = dict[str, list[tuple[int, float]]]


def read_events(directory: Path) -> Curves:
    events = EventAccumulator(str(directory)).Reload()
    return {tag: [(point.step, point.value) for point in events.Scalars(tag)] for tag in events.Tags()["scalars"]}


def assert_same(actual: list[tuple[int, float]], expected: list[tuple[int, float]]) -> None:
    """Compares curves within the precision of an event file, and that of the ledger."""
    assert [step for step, _ in actual] == [step for step, _ in expected]
    assert [value for _, value in actual] == pytest.approx([value for _, value in expected], rel=1e-5, abs=2e-6)


def track(cluster: Cluster, model: Path, path: Path, objective: str, **options: Any) -> tuple[Any, Curves]:
    """Trains a model, checks that the callback and the event files agree, and returns the result and the curves."""
    curves: Curves = {}
    threads = set()

    def callback(step: int, metrics: dict[str, float]) -> None:
        threads.add(threading.current_thread())
        for name, value in metrics.items():
            curves.setdefault(name, []).append((step, value))

    options = OPTIONS | OBJECTIVES[objective] | options | {"tensorboard": path / "run", "callback": callback}
    trained = cluster.train(model, DATA[objective], path / "out", **options)
    events = read_events(path / "run")
    assert events.keys() == curves.keys() and threads == {threading.current_thread()}
    for name, curve in curves.items():
        assert_same(events[name], curve)
        assert [step for step, _ in curve] == sorted({step for step, _ in curve})
    return trained, curves


@pytest.mark.parametrize("objective", list(DATA))
def test_a_cluster_reports_the_same_curves_as_this_computer(
    cluster: Cluster, buyer: Cluster, model: Path, tmp_path: Path, objective: str
) -> None:
    score = SCORES[objective]
    trained, here = track(cluster, model, tmp_path / "here", objective, here=True)
    if objective == "sft":
        assert_same(here["train/loss"], list(enumerate(trained.details["losses"], 1)))
        assert_same(here["eval/loss"], [(6, trained.details["held_back_loss"])])
    else:
        for group, entries in {"train": "steps", "eval": "evaluations"}.items():
            expected = [(entry["step"], entry[score]) for entry in trained.details["objective"][entries]]
            assert_same(here[f"{group}/{score}"], expected)
    assert max(rate for _, rate in here["train/learning_rate"]) == pytest.approx(0.01)
    assert ("train/loss" in here) == (objective != "grpo")

    if objective == "dpo":
        _, there = track(cluster, model, tmp_path / "own", objective, own_machines=True)
    else:
        _, there = track(buyer, model, tmp_path / "rented", objective, budget=5)
    assert there[f"train/{score}"][-1][0] == 6 and there[f"eval/{score}"][0][0] == 0
    assert_same(there[f"eval/{score}"][-1:], here[f"eval/{score}"][-1:])
    # Only the points that come from single steps have a learning rate.
    for step, rate in there.get("train/learning_rate", []):
        assert rate == dict(here["train/learning_rate"])[step]
        assert dict(there[f"train/{score}"])[step] == pytest.approx(dict(here[f"train/{score}"])[step], abs=1e-3)


def test_watching_a_job_in_rounds_exports_its_checkpoints(
    live: Live, cluster: Cluster, model: Path, tmp_path: Path
) -> None:
    trained, curves = track(cluster, model, tmp_path, "sft", own_machines=True, sync="rounds")
    assert curves["train/loss"][-1][0] == curves["eval/loss"][-1][0] > 0
    live.run("owner", "job", "watch", trained.job.id, f"--tensorboard={tmp_path / 'watched'}")
    assert read_events(tmp_path / "watched") == read_events(tmp_path / "run")


def test_a_resumed_training_continues_its_curves_and_a_new_one_replaces_them(
    cluster: Cluster, model: Path, tmp_path: Path
) -> None:
    # The reward holds the training after a few steps, until the callback has interrupted it.
    script, calls, released = tmp_path / "reward.sh", tmp_path / "calls", tmp_path / "released"
    hold = f"[ $(wc -c < {calls}) -lt 12 ] || until [ -e {released} ]; do sleep 0.05; done"
    script.write_text(f"printf . >> {calls}; {hold}; grep -oE 'true|false'")
    options: Any = OPTIONS | {"reward": f"command:sh {script}", "max_tokens": 2, "group": 2, "steps": 60, "here": True}
    options["tensorboard"] = tmp_path / "run"
    resumed: list[int] = []

    def interrupt(step: int, _: dict[str, float]) -> None:
        if step == 1:
            assert read_events(tmp_path / "run")["train/reward"], "the event file is readable during the training"
            released.touch()
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        cluster.train(model, DATA["grpo"], tmp_path / "out", callback=interrupt, **options)
    last = read_events(tmp_path / "run")["train/reward"][-1][0]
    trained = cluster.train(model, DATA["grpo"], tmp_path / "out", callback=lambda n, _: resumed.append(n), **options)
    assert resumed == list(range(last + 1, 61)) and resumed
    expected = [(entry["step"], entry["reward"]) for entry in trained.details["objective"]["steps"]]
    assert_same(read_events(tmp_path / "run")["train/reward"], expected)

    cluster.train(model, DATA["grpo"], tmp_path / "out", **options | {"steps": 2})
    assert [step for step, _ in read_events(tmp_path / "run")["train/reward"]] == [1, 2]


def test_a_failing_callback_is_reported_and_does_not_end_the_training(
    cluster: Cluster, model: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    trained = cluster.train(model, DATA["sft"], tmp_path, here=True, callback=lambda *_: 1 / 0, **OPTIONS)
    assert trained.details["steps"] == 6
    assert "ZeroDivisionError" in caplog.text and "6 of 6 calls" in caplog.text


def test_an_unusable_directory_is_refused_before_the_training(cluster: Cluster, model: Path, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for directory, reason in {tmp_path / "out/runs": "inside the output", tmp_path / "file": "file"}.items():
        with pytest.raises(matrixai.MatrixAIError, match=reason):
            cluster.train(model, DATA["sft"], tmp_path / "out", own_machines=True, tensorboard=directory, name="never")
    with pytest.raises(matrixai.MatrixAIError) as caught:
        cluster.job("never")
    assert caught.value.code == "not_found" and not (tmp_path / "out").exists()


@pytest.mark.usefixtures("environment")
def test_the_manuals_example_logs_every_step_to_mlflow(model: Path, tmp_path: Path) -> None:
    (example,) = re.findall(r"### Python and MLflow.*?```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    Path("chats.jsonl").write_text("\n".join(map(json.dumps, DATA["sft"])))
    variables = os.environ | {
        "MLFLOW_TRACKING_URI": (tmp_path / "mlruns").as_uri(),
        "MLFLOW_ALLOW_FILE_STORE": "true",
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "DO_NOT_TRACK": "true",
    }
    command = [sys.executable, "-c", example.replace("HuggingFaceTB/SmolLM2-135M-Instruct", str(model)) + READ_MLFLOW]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stderr
