"""Inference batches with a tiny model: on this computer, on the account's own machine, and on rented machines."""

import itertools
import json
import subprocess
import sys
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from live import COLOURS, DEADLINE_S, Live, until

import matrixai
from matrixai import Cluster


def texts(batch: matrixai.Batch) -> list[str | None]:
    return [answer.text for answer in batch.results()]


def test_prompts_are_answered_here_and_a_forged_answer_is_found(cluster: Cluster, model: Path, tmp_path: Path) -> None:
    batch = cluster.infer(model, iter(COLOURS), tmp_path, here=True, threads=1, max_tokens=8)
    assert [(answer.custom_id, answer.text) for answer in batch.results()] == [("0", "blue"), ("1", "green")]
    assert (batch.requests, batch.answered, batch.jobs, batch.is_open, batch.cost) == (2, 2, (), False, Decimal(0))
    assert batch.verify(answers=["1"]).confirmed["answers"].startswith("1 answer recomputed")
    assert "answers" in cluster.batch(tmp_path).verify(quick=True).not_checked

    output = tmp_path / "output.jsonl"
    output.write_text(output.read_text().replace("blue", "pink"))
    with pytest.raises(matrixai.Refused) as caught:
        batch.verify(quick=True)
    assert caught.value.code == "unproven"
    output.write_text("")
    with pytest.raises(matrixai.LocalError, match="cannot read the answers"):
        batch.results()


def test_a_prompt_keeps_its_quotes_separators_and_line_breaks(cluster: Cluster, model: Path, tmp_path: Path) -> None:
    prompts = ['a,"b";\tc', " two\nlines\n", "", "wö\u2028rld", "007", "{}"]
    batch = cluster.infer(model, prompts, tmp_path, here=True, threads=1, max_tokens=1, system="-")
    lines = (tmp_path / "proof/input.jsonl").read_text().split("\n")
    chats = filter(None, [json.loads(line)["body"].get("messages") for line in lines if line])
    assert [[message["content"] for message in chat] for chat in chats] == [["-", one] for one in prompts if one]
    assert [answer.custom_id for answer in batch.results()] == list("012345")
    assert [answer.error_code for answer in batch.results()] == ["", "", "empty_prompt", "", "", ""]


def test_a_training_file_is_asked_without_its_answers(
    live: Live, cluster: Cluster, model: Path, tmp_path: Path
) -> None:
    batch = cluster.infer(model, live.home / "chats.jsonl", tmp_path / "whole", here=True, threads=1)
    assert (texts(batch), batch.truncated) == (["blue", "green"], 0)
    found = batch.input
    assert found is not None and (found.format, found.first_prompt) == ("JSON Lines", "sky")
    assert (found.columns, found.ignored_columns) == (("prompt",), ("completion",))
    assert cluster.infer(model, ["sky"], tmp_path / "cut", here=True, threads=1, max_tokens=1).truncated == 1


def test_a_bad_request_fails_alone_and_keeps_its_place(cluster: Cluster, model: Path, tmp_path: Path) -> None:
    def chat(prompt: str) -> dict[str, Any]:
        return {"messages": [{"role": "user", "content": prompt}], "temperature": 0, "max_tokens": 8}

    requests = [chat("sky"), {**chat("sky"), "temperature": 9}, {}, {"custom_id": "last", "body": chat("grass")}]
    batch = cluster.infer(model, requests, tmp_path, here=True, threads=1)
    answers = batch.results()
    assert [(one.custom_id, one.text) for one in answers] == [
        ("0", "blue"),
        ("1", None),
        ("2", None),
        ("last", "green"),
    ]
    assert [one.succeeded for one in answers] == [True, False, False, True]
    assert "temperature" in answers[1].error and answers[0].embedding is None
    assert (batch.answered, batch.failed) == (2, 2)


def test_a_detached_batch_is_collected_later(live: Live, cluster: Cluster, model: Path, tmp_path: Path) -> None:
    table, out = tmp_path / "things.csv", tmp_path / "answers"
    table.write_text("id,thing\na,sky\nb,grass\n")
    started = cluster.infer(model, table, out, own_machines=True, detach=True, column="thing", max_tokens=8)
    assert [answer.error_code for answer in started.results()] == ["not_answered"] * 2
    batch = cluster.batch(out).resume(timeout=DEADLINE_S)
    assert [(answer.custom_id, answer.text) for answer in batch.results()] == [("a", "blue"), ("b", "green")]
    assert (len(batch.jobs), batch.jobs, batch.is_open, batch.unanswered) == (1, started.jobs, False, 0)


def test_a_job_file_starts_a_batch_whose_job_names_its_kind(
    live: Live, cluster: Cluster, model: Path, tmp_path: Path
) -> None:
    file = tmp_path / "job.toml"
    (tmp_path / "things.txt").write_text("\n".join(COLOURS))
    keys = f"model = '{model}'\ninput = 'things.txt'\nout = 'answers'\nmax_tokens = 8"
    file.write_text(f"[inference]\n{keys}\n[order]\nown_machines = true")
    assert live.run("owner", "job", "plan", str(file))["machines"] == 1
    assert not (tmp_path / "answers").exists()
    submitted = live.run("owner", "job", "submit", str(file))["market"]["jobs"]
    assert live.run("owner", "job", "submit", "--wait", str(file))["market"]["jobs"] == submitted
    assert texts(cluster.batch(tmp_path / "answers")) == ["blue", "green"]

    (job,) = map(cluster.job, submitted)
    (listed,) = (row for row in live.run("owner", "ps", "--all") if row["job"] == job.id)
    for shown in (listed, live.run("owner", "job", "status", job.id), live.run("owner", "show", job.id)):
        assert (shown["work"], shown["verification"]["rejected"]) == ("inference", [])
    with pytest.raises(matrixai.UsageError, match="inference job"):
        job.fetch(tmp_path)
    with pytest.raises(matrixai.UsageError, match="inference job"):
        list(job.logs())


def test_rented_machines_answer_and_check_each_other(buyer: Cluster, model: Path, tmp_path: Path) -> None:
    plan = buyer.plan_inference(model, list(COLOURS), max_tokens=8, machines=2, budget="0.5")
    assert (plan.machines, plan.stages, plan.budget) == (2, 1, Decimal("0.5"))
    assert 0 < plan.expected_cost <= plan.budget
    assert plan.input is not None and plan.input.first_prompt == "sky"
    batch = buyer.infer(model, list(COLOURS), tmp_path, max_tokens=8, machines=2, budget="0.5", timeout=DEADLINE_S)
    assert texts(batch) == ["blue", "green"]
    assert (batch.checks, batch.equal, batch.unchecked, batch.rejected) == (2, 2, 0, ())
    assert 0 < batch.cost <= plan.budget
    found = batch.verify(all=True)
    assert found.cluster_id is not None and "signatures" in found.confirmed
    with pytest.raises(matrixai.Refused):
        batch.verify(quick=True, cluster_id="0" * 64)


def test_a_model_in_stages_gives_the_same_answers(live: Live, buyer: Cluster, model: Path, tmp_path: Path) -> None:
    until("the machines are free", lambda: not live.run("buyer", "order", "list")["agreements"])
    batch = buyer.infer(model, list(COLOURS), tmp_path, max_tokens=8, stages=2, budget="0.5", timeout=DEADLINE_S)
    assert texts(batch) == ["blue", "green"]
    assert len(batch.jobs) >= 2 and not batch.is_open


def test_resume_rents_nothing_without_a_budget(live: Live, buyer: Cluster, model: Path, tmp_path: Path) -> None:
    until("the machines are free", lambda: not live.run("buyer", "order", "list")["agreements"])
    started = buyer.infer(model, list(COLOURS), tmp_path / "done", max_tokens=8, here=True, threads=1)
    (started.directory / "proof/answers.pb").write_bytes(b"")
    with pytest.raises(matrixai.Refused) as caught:
        started.resume(timeout=DEADLINE_S)
    assert caught.value.code == "total_too_low"
    assert texts(started.resume(here=True, threads=1)) == ["blue", "green"]


def test_a_timeout_lets_the_program_release_its_machines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mock, communicate = tmp_path / "matrixai", subprocess.Popen.communicate
    mock.write_text(f"""#!{sys.executable}
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("ready", flush=True)
if signal.sigtimedwait([signal.SIGTERM], {DEADLINE_S}):
    open(sys.argv[0] + ".released", "w").close()
sys.exit(1)
""")
    mock.chmod(0o755)

    def once_ready(child: "subprocess.Popen[str]", stdin: str | None = None, timeout: float | None = None) -> Any:
        """Starts the timeout only when the mock is waiting for the signal."""
        if timeout == 0 and child.stdout is not None:
            child.stdout.readline()
        return communicate(child, stdin, timeout)

    monkeypatch.setattr(subprocess.Popen, "communicate", once_ready)
    with pytest.raises(matrixai.Timeout):
        Cluster(program=mock).infer("model", ["sky"], tmp_path, budget=1, timeout=0)
    assert (tmp_path / "matrixai.released").exists()


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"here": False}, "budget, own_machines=True or here=True"),
        ({"here": False, "budget": 0.1}, "money must be a Decimal"),
        ({"budget": 1}, "--here"),
        ({"top_p": 1}, "no option 'top_p'"),
        ({"requests": []}, "1 to 50000 requests"),
        ({"requests": itertools.repeat("sky")}, "1 to 50000 requests"),
        ({"requests": {"prompt": "sky"}}, "not a single request"),
        ({"requests": ["sky", {"prompt": "sky"}]}, "either all prompts"),
        ({"requests": [{"prompt": b"sky"}]}, "cannot be written"),
        ({"requests": [{"prompt": "sky"}], "max_tokens": 1}, "their own settings"),
    ],
)
def test_wrong_arguments_are_explained(
    cluster: Cluster, model: Path, tmp_path: Path, arguments: dict[str, Any], said: str
) -> None:
    with pytest.raises(matrixai.UsageError, match=said):
        cluster.infer(**{"model": model, "requests": ["sky"], "out": tmp_path, "here": True, **arguments})
    with pytest.raises(matrixai.UsageError, match="holds no batch"):
        cluster.batch(tmp_path)
