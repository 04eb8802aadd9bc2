"""Submitting programs, and following them."""

import shlex
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from live import DEADLINE_S, Live

import matrixai
from matrixai import Cluster


def test_files_go_in_and_come_back(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "greeting").write_text("hello ")
    script = 'cat greeting > out; printf %s "$MATRIXAI_LINE" >> out; echo "$WORD {index}"'
    lines = ["wörld", "$(exit 1) --public"]
    job = cluster.submit(
        ["sh", "-c", script], each=lines, inputs=[tmp_path / "greeting"], keep=["out"], env={"WORD": "a=b\u2028"}
    )
    status = job.wait(DEADLINE_S)
    assert (status.state, status.tasks, status.done, status.failed) == ("completed", 2, 2, 0)
    tasks = job.results()
    assert [(task.index, task.stdout) for task in tasks] == [(0, "a=b\u2028 0\n"), (1, "a=b\u2028 1\n")]
    assert (tasks[0].files[0].path, tasks[0].files[0].size_bytes) == ("out", 12)
    assert [path.read_text() for path in job.fetch(tmp_path / "all")] == [f"hello {line}" for line in lines]
    assert job.fetch(tmp_path / "one", task=1) == [tmp_path / "one/1/out"]


def test_a_job_is_found_by_name_and_by_id(cluster: Cluster) -> None:
    job = cluster.submit(["true"], name="-findable")
    assert cluster.job("-findable") == cluster.job(job.id[:12]) == job
    with pytest.raises(matrixai.MatrixAIError) as caught:
        cluster.job("no-such-job")
    assert caught.value.code == "not_found"


def test_a_failure_is_raised_unless_check_is_false(cluster: Cluster) -> None:
    job = cluster.submit(["sh", "-c", "echo out; echo oh >&2; exit {index}"], tasks=2)
    with pytest.raises(matrixai.JobFailed) as caught:
        job.wait(DEADLINE_S)
    assert caught.value.code == job.wait(0, check=False).state == "failed"
    assert [(task.index, task.code, task.stderr) for task in job.results(failed=True)] == [(1, 1, "oh\n")]
    assert sorted(job.logs(1)) == ["oh", "out"]
    assert (list(job.logs(stream="stdout")), list(job.logs(0, stream="stderr"))) == (["out", "out"], ["oh"])
    with pytest.raises(matrixai.UsageError, match="no task 7"):
        list(job.logs(7))


def test_lines_and_states_come_while_it_runs(cluster: Cluster) -> None:
    job = cluster.submit(["sh", "-c", "echo first; exec sleep 600"])
    lines, states = job.logs(), job.watch(interval=0.1)
    assert next(lines) == "first"
    lines.close()
    assert next(states).state == "running"
    job.cancel()
    assert [status.state for status in states] == ["cancelled"]
    job.cancel()


def test_a_waiting_job_reports_the_reason(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    job = cluster.submit(["true"], cores=999)
    assert "999 cores" in caplog.text
    with pytest.raises(matrixai.Timeout, match="999 cores"):
        job.wait(0.1)
    assert job.status().is_open
    job.cancel()


def test_a_secret_is_on_no_command_line(live: Live, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    spy, seen = tmp_path / "spy", tmp_path / "seen"
    spy.write_text(f'#!/bin/sh\necho "$@" >> {shlex.quote(str(seen))}\nexec {shlex.quote(live.program)} "$@"\n')
    spy.chmod(0o755)
    cluster = Cluster([live.address], live.key("owner"), program=spy)
    command = ["sh", "-c", 'printf %s "$TOKEN" | tr a-z A-Z']
    given = cluster.submit(command, secrets={"TOKEN": "swordfish"})
    monkeypatch.setenv("TOKEN", "sesame-open")
    named = cluster.submit(command, secrets=["TOKEN"])
    assert [*given.logs(), *named.logs()] == ["SWORDFISH", "SESAME-OPEN"]
    assert "--secret=TOKEN" in seen.read_text()
    assert "swordfish" not in seen.read_text() and "sesame" not in seen.read_text()


def test_only_named_accounts_read_a_job(live: Live, cluster: Cluster) -> None:
    job = cluster.submit(["echo", "private"])
    job.wait(DEADLINE_S)
    theirs, account = live.cluster("buyer").job(job.id), live.run("buyer", "account", "show")["account"]
    job.share(account)
    assert list(theirs.logs()) == ["private"]
    job.share(account, end=True)
    with pytest.raises(matrixai.Refused) as caught:
        list(theirs.logs())
    assert caught.value.code == "permission_denied"


def test_the_program_knows_every_option(cluster: Cluster, tmp_path: Path) -> None:
    """The program parses every option before it tries to open the image, which is invalid."""
    junk = tmp_path / "junk.tar"
    junk.write_text("no archive")
    options: dict[str, Any] = {
        **dict.fromkeys(["public", "internet", "no_folder", "no_copies"], True),
        **dict.fromkeys(["cores", "gpus", "disk_gib", "per_machine", "rent", "retries", "priority", "price"], 1),
        **dict.fromkeys(["rent_for", "time_limit", "within", "grace", "away"], timedelta(minutes=2)),
        **dict.fromkeys(["after", "files_of"], (cluster.submit(["true"]).id,)),
        "name": "all",
        "project": "maps",
        "env": {"A": "b"},
        "secrets": {"C": "defghijk"},
        "inputs": [junk],
        "checkpoint": "saved",
        "image": junk,
        "layers": "copy",
        "platform": "linux/amd64",
        "workdir": "/w",
        "entrypoint": "/bin/sh",
        "gpu_memory": "24GB..",
        "memory": "1GiB",
        "where": "cores > 1",
        "prefer": "-cores",
    }
    either: list[dict[str, Any]] = [{"budget": "2", "uv": True}, {"total": "2", "requirements": junk}]
    verified: dict[str, Any] = {"wasm": junk, "seed": 1, "fuel": 9, "verify": 0.5, "tolerance": 1e-6}
    verified |= {"verifiers": "true", "require_check": True}
    stored: dict[str, Any] = {"volumes": ["a:/data", "b:/data"], "upload_to": "s3://lab/out", "url_lifetime": "1h"}
    assert {*options, *either[0], *either[1], *verified, *stored, "trust", "max_running", "environment"} == set(matrixai.JobOptions.__annotations__)
    for owners, reason in [([], "at least one owner"), (["self", "nobody"], "is neither `self`")]:
        with pytest.raises(matrixai.UsageError, match=reason):
            cluster.submit(["true"], trust=owners)
    with pytest.raises(matrixai.UsageError, match="--wasm cannot be combined with --tolerance"):
        cluster.submit(**verified)
    with pytest.raises(matrixai.UsageError, match="inside another, or at the same path"):
        cluster.submit(["true"], **stored)
    with pytest.raises(matrixai.UsageError, match="a gang runs all its tasks at once"):
        cluster.submit(["true"], gang=True, max_running=1)
    for more in either:
        with pytest.raises(matrixai.MatrixAIError) as caught:
            cluster.submit(["true"], gang=True, **options, **more)
        assert caught.value.code == "bad_image", caught.value


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"command": "echo hello"}, "command must be a list"),
        ({"command": []}, "a command or an image"),
        ({"command": ["a\0b"]}, "null byte"),
        ({"inputs": "file"}, "inputs must be a list"),
        ({"budget": 0.1}, "money must be a Decimal"),
        ({"gpu": 1}, "no option 'gpu'"),
        ({"secrets": ["TOKEN=swordfish"]}, "TOKEN has '='"),
        ({"secrets": {"MATRIXAI_KEY": "swordfish"}}, "another name"),
        ({"cores": 0}, "--cores"),
    ],
)
def test_wrong_arguments_are_explained(cluster: Cluster, arguments: dict[str, Any], said: str) -> None:
    with pytest.raises(matrixai.UsageError, match=said) as caught:
        cluster.submit(**{"command": ["true"], **arguments})
    assert "swordfish" not in str(caught.value)


def test_a_program_that_is_missing_or_crashes(tmp_path: Path) -> None:
    mock = tmp_path / "matrixai"
    with pytest.raises(matrixai.LocalError) as caught:
        Cluster(program=mock)
    assert caught.value.code == "no_program"
    mock.write_text("#!/bin/sh\necho panicked >&2\nexit 101\n")
    mock.chmod(0o755)
    with pytest.raises(matrixai.LocalError, match="101.*panicked"):
        Cluster(program=mock).job("any")
