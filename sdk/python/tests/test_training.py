"""DPO and GRPO with a tiny model, on this computer and on rented machines."""

import itertools
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from live import Live

import matrixai
from matrixai import Cluster

PROMPTS = [{"prompt": f"sky {number}", "answer": "blue"} for number in range(20)]
SCRIPT = """
import json, sys
group = json.load(sys.stdin)
print([text == group["example"]["answer"] for text in group["completions"]])
"""


def adapter(trained: matrixai.TrainedModel) -> bytes:
    return (trained.directory / "adapter_model.safetensors").read_bytes()


def test_a_script_and_rented_machines_reinforce_the_same_answer(buyer: Cluster, model: Path, tmp_path: Path) -> None:
    options: Any = {"max_tokens": 6, "steps": 8, "batch": 4, "learning_rate": 0.01, "validation_fraction": 0, "seed": 1}
    (tmp_path / "reward.py").write_text(SCRIPT)
    here = buyer.train(model, PROMPTS, tmp_path / "here", reward=tmp_path / "reward.py", here=True, **options)
    first, last = here.evaluations[0], here.evaluations[-1]
    assert (first.step, last.step, last.margin, here.job, here.failed_groups) == (0, 8, None, None, 0) and not here.cost
    assert first.reward is not None and last.reward is not None and last.reward > first.reward

    rented = buyer.train(model, iter(PROMPTS), tmp_path / "rented", reward=["regex:^blue$"], budget="5", **options)
    assert adapter(rented) == adapter(here)
    assert rented.job is not None and Decimal(0) < rented.cost <= 5
    assert "replays" in rented.verify().confirmed


def test_pairs_select_dpo(cluster: Cluster, model: Path, tmp_path: Path) -> None:
    pairs = [{"prompt": "sky", "chosen": "grey", "rejected": "blue"}]
    trained = cluster.train(model, pairs, tmp_path, here=True, steps=3, targets=["q_proj", "v_proj"], merge=False)
    assert [(of.ranked_correctly, of.reward) for of in (trained.evaluations[0], trained.evaluations[-1])] == [
        (0, None),
        (1, None),
    ]
    with pytest.raises(matrixai.UsageError, match="no proof"):
        trained.verify()


@pytest.mark.parametrize(
    ("data", "options", "reason"),
    [
        (PROMPTS, {"reward": "exact"}, "pass budget, own_machines"),
        (PROMPTS, {"here": True, "rewards": ["exact"]}, "no option 'rewards'"),
        (PROMPTS, {"here": True, "reward": "command:exit 3"}, "failed on every prompt"),
        (PROMPTS, {"here": True, "reward": 3}, "a name, a path or a function"),
        (["sky"], {"here": True}, "row 1 must be a dictionary"),
        ([{"prompt": b"sky"}], {"here": True}, "row 1 cannot be written"),
        (itertools.repeat({"text": "x" * (64 << 20)}), {"here": True}, "more than 256 MiB"),
    ],
)
def test_invalid_calls_are_refused(
    cluster: Cluster, model: Path, tmp_path: Path, data: Any, options: Any, reason: str
) -> None:
    with pytest.raises(matrixai.UsageError, match=reason):
        cluster.train(model, data, tmp_path, **options)


def test_a_reward_that_breaks_interrupts_the_training_and_an_edited_one_starts_again(
    cluster: Cluster, model: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    script, calls = tmp_path / "reward.sh", tmp_path / "calls"
    scoring = "grep -oE 'true|false'"
    script.write_text(f"printf . >> {calls}; [ $(wc -c < {calls}) -lt 30 ] && {scoring}")
    options: Any = {"reward": f"command:sh {script}", "here": True, "max_tokens": 2, "batch": 4, "steps": 15}
    with pytest.raises(matrixai.Refused, match="the rewards failed for the last 32 groups"):
        cluster.train(model, PROMPTS, tmp_path / "out", **options)
    script.write_text(scoring)
    assert cluster.train(model, PROMPTS, tmp_path / "out", **options).failed_groups == 0
    assert "starts from step 1" in caplog.text


def test_a_training_and_a_batch_are_encrypted_for_the_buyers_own_machine(
    live: Live, cluster: Cluster, model: Path, tmp_path: Path
) -> None:
    chats = [{"prompt": "sky", "completion": "grey"}] * 4
    options: Any = {"steps": 2, "batch": 2, "validation_fraction": 0, "seed": 1}
    here = cluster.train(model, chats, tmp_path / "here", here=True, sync="step", **options)
    assert adapter(cluster.train(model, chats, tmp_path / "own", trust=["self"], **options)) == adapter(here)
    batch = cluster.infer(model, ["sky", "grass"], tmp_path / "answers", max_tokens=8, trust=["self"])
    assert batch.results()[0].text == "blue" and batch.jobs
    # Only an encrypted job names the owners that it trusts.
    assert all(live.run("buyer", "job", "status", job.id).get("trust") for job in batch.jobs)
