"""Delegated keys, projects and usage reports."""

from datetime import datetime, timedelta, timezone

import pytest
from live import DEADLINE_S, Live

import matrixai


def test_a_member_runs_jobs_and_they_are_reported_by_project(live: Live, cluster: matrixai.Cluster) -> None:
    start = datetime.now(timezone.utc)
    terms = ["--role=submit", "--daily-budget=0.5", "--cores=2", "--expires=1h"]
    live.run("owner", "access", "add", "ci", *terms, f"--out={live.key('ci')}")
    ci = matrixai.Cluster(live.address, live.key("ci"), project="nightly")

    job = ci.submit(["echo", "built"], project="release")
    job.wait(DEADLINE_S)
    assert list(job.logs()) == ["built"]
    assert ci.map(abs, [-1, -2], timeout=DEADLINE_S) == [1, 2]

    report = cluster.usage(["member", "project"], start, member="ci")
    assert [(row.member, row.project, row.jobs) for row in report.rows] == [("ci", "nightly", 1), ("ci", "release", 1)]
    assert report.start == start.date() and report.total.core_hours > 0 and report.total.cost == 0
    assert ci.usage("project", start).total.jobs == 1, "a client with a project reports on that project"
    days = ci.usage("day", start, member="ci", project="")
    assert days.total.jobs == 2 and all(row.day and days.start <= row.day <= days.end for row in days.rows)
    with pytest.raises(matrixai.UsageError, match="later"):
        ci.usage(start="2027-01-02", end="2027-01-01")

    member = ci.members()["ci"]
    assert (member.role, str(member.daily_budget), member.cores_max, member.gpus_max) == ("submit", "0.5", 2, None)
    assert member.expires is not None and abs(member.expires - start - timedelta(hours=1)) < timedelta(minutes=5)

    live.run("owner", "access", "revoke", "ci")
    assert "ci" not in cluster.members()
    with pytest.raises(matrixai.Refused) as caught:
        ci.submit(["true"])
    assert caught.value.code == "key_revoked"
