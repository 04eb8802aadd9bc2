"""Tests the commands of `python3 -m bench.figures` in a small repository, whose benchmark prints a file."""

import json
import os
import subprocess
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from bench.figures import cli, provenance, record
from bench.figures.model import Benchmark, Figure

PAGE = "Before.\n<!--figures:headline-->\n<!--/figures-->\nBetween.\n<!--figures:speed-->\n<!--/figures-->\nAfter.\n"
RATE = Figure("rate", "Rate", lambda o: o["per_s"], at_least=1000, note=lambda o: f"{o['runs']} runs", headline=True)
PAUSE = Figure("pause", "Pause", lambda o: o["pause_ms"], "ms", 1, at_most=5)
SPEED = Benchmark("speed", "speed", "sh bench/speed.sh", ("engine",), [RATE, PAUSE])
ZEN_3 = "vendor_id\t: AuthenticAMD\ncpu family\t: 25\nmodel\t\t: 1\nmodel name\t: AMD EPYC\nflags\t\t: avx2\n\nmodel name\t: another\n"
XEON = "vendor_id\t: GenuineIntel\ncpu family\t: 6\nmodel\t\t: 85\nmodel name\t: Xeon\nflags\t\t: avx512f"


@dataclass
class Project:
    root: Path
    capture: pytest.CaptureFixture[str]
    catalog: list[Benchmark] = field(default_factory=lambda: [SPEED])

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def git(self, *words: str) -> str:
        return subprocess.check_output(["git", "-c", "user.name=Test", "-c", "user.email=test@example.org", *words], cwd=self.root, text=True)

    def commit(self) -> str:
        self.git("add", ".")
        self.git("commit", "--quiet", "--allow-empty", "--message=Change")
        return self.git("rev-parse", "HEAD")[:8]

    def prints(self, then: str = "", **figures: object) -> str:
        """Commits a benchmark that prints these figures among other lines, and then runs another command."""
        self.write("bench/speed.sh", f"echo '{{ not JSON'\necho '{json.dumps(figures, indent=1)}'\necho done\n{then}\n")
        return self.commit()

    def run(self, line: str, status: int = 0) -> str:
        """Returns the standard output of a command that succeeds, or the standard error of one that fails."""
        found = cli.main(self.root, self.catalog, line.split())
        printed = self.capture.readouterr()
        assert found == status, printed.err
        return printed.err if status else printed.out

    def results(self) -> Any:
        file = self.root / "bench/results/speed.json"
        return json.loads(file.read_text()) if file.exists() else {}

    def page(self) -> str:
        return (self.root / "bench/README.md").read_text()


@pytest.fixture
def project(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Project:
    # A Git hook's variables would otherwise direct these commands to the real repository.
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setattr(provenance, "cpuinfo", lambda: ZEN_3)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1}, raising=False)
    made = Project(tmp_path, capsys)
    made.git("init", "--quiet")
    for name, text in {"bench/README.md": PAGE, "README.md": "Text.\n", "engine/lib.rs": "engine", "other/lib.rs": "other"}.items():
        made.write(name, text)
    made.prints(per_s=1234.4, runs=3, pause_ms=2)
    return made


def test_recording_stores_the_figures_with_their_origin_and_shows_each_once(project: Project) -> None:
    commit = project.commit()
    project.run("record speed")
    origin = {"command": "sh bench/speed.sh", "commit": commit, "cpu": {"name": "Zen 3", "model": "AMD EPYC", "cores": 2}}
    assert project.results() == {"rate": {"value": 1234.4, "unit": "", "note": "3 runs", **origin}, "pause": {"value": 2, "unit": "ms", **origin}}
    before, headline, section = project.page().split("<!--figures:")
    assert f"| [Rate](#speed) | ≥1,000 | 1,234 (3 runs) | {commit}, Zen 3 | [speed](results/speed.json) |" in headline
    assert f"| Pause | ≤5 ms | 2.0 ms | {commit}, Zen 3 |" in section
    assert "Pause" not in headline and "Rate" not in section
    assert before == "Before.\n" and headline.endswith("\nBetween.\n") and section.endswith("\nAfter.\n")


def test_a_new_recording_replaces_the_old_one_and_rounding_hides_no_miss(project: Project) -> None:
    project.run("record speed")
    commit = project.prints(per_s=999.9, runs=1, pause_ms=5.01)
    project.run("record --headline")
    assert f"| **1,000** (1 runs) | {commit}," in project.page() and "| **5.0 ms** |" in project.page()
    assert "1,234" not in project.page()


def test_a_figure_on_its_target_is_not_missed(project: Project) -> None:
    project.prints(per_s=1000, runs=1, pause_ms=5)
    project.run("record speed")
    assert "**" not in project.page()


def test_several_runs_give_a_range_that_misses_if_either_end_does(project: Project) -> None:
    counter = project.root / ".git/runs"
    project.write("bench/speed.sh", f'printf xxx >> {counter}; echo "{{\\"pause_ms\\": $(wc -c < {counter})}}"')
    project.commit()
    project.catalog = [replace(SPEED, figures=[PAUSE], runs=3)]
    project.run("record speed")
    assert "| **3.0 to 9.0 ms** |" in project.page()


@pytest.mark.parametrize("file", ["other/lib.rs", "untracked.rs"])
def test_uncommitted_code_is_refused_or_marked(project: Project, file: str) -> None:
    project.write(file, "changed")
    assert file in project.run("record speed", status=1)
    assert not project.results()
    project.run("record speed --allow-dirty")
    assert project.results()["rate"]["dirty"] and "-dirty, Zen 3" in project.page()
    assert "uncommitted" in project.run("stale")


def test_earlier_results_and_documents_do_not_make_the_tree_dirty(project: Project) -> None:
    project.run("record speed")
    project.run("record speed")
    assert "dirty" not in project.results()["rate"]


def test_a_change_during_the_run_marks_the_figures(project: Project) -> None:
    project.prints("echo changed > engine/lib.rs", per_s=1, runs=1, pause_ms=1)
    project.run("record speed")
    assert project.results()["rate"]["dirty"]


@pytest.mark.parametrize(("status", "reports_misses", "is_recorded"), [(1, False, False), (1, True, True), (2, True, False)])
def test_a_failed_benchmark_is_recorded_only_if_it_reports_a_miss(project: Project, status: int, reports_misses: bool, is_recorded: bool) -> None:
    project.prints(f"exit {status}", per_s=1, runs=1, pause_ms=1)
    project.catalog = [replace(SPEED, reports_misses=reports_misses)]
    project.run("record speed", status=0 if is_recorded else 1)
    assert [result["exit_status"] for result in project.results().values()] == ([1, 1] if is_recorded else [])


@pytest.mark.parametrize("pause", [{}, {"pause_ms": None}, {"pause_ms": "skipped"}, {"pause_ms": float("nan")}])
def test_a_figure_that_the_output_lacks_keeps_its_earlier_result(project: Project, pause: dict[str, Any]) -> None:
    project.run("record speed")
    earlier = project.results()["pause"]
    commit = project.prints(per_s=7, runs=1, **pause)
    assert "lacks the figure pause" in project.run("record speed", status=1)
    assert project.results()["pause"] == earlier and project.results()["rate"]["commit"] == commit


def test_a_failure_does_not_stop_the_later_benchmarks(project: Project) -> None:
    project.catalog = [replace(SPEED, name="broken", command="./absent"), SPEED]
    assert "Cannot run ./absent" in project.run("record --headline", status=1)
    assert project.results() and "| not recorded | | broken |" in project.page()


def test_requirements_are_checked_before_anything_runs(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("INPUT", raising=False)
    project.catalog = [SPEED, replace(SPEED, name="input", command="cat $INPUT"), replace(SPEED, name="vnni", vnni=True)]
    assert "needs a path in INPUT" in project.run("record speed input", status=1)
    assert "needs a CPU with VNNI" in project.run("record speed vnni", status=1)
    assert "no benchmark named sped" in project.run("record speed sped", status=1)
    assert "Name at least one" in project.run("record", status=1)
    assert not project.results()


def test_commands_expand_variables_and_patterns_but_are_stored_unexpanded(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    project.write("my inputs/a.json", '{"per_s": 5, "runs": 1}')
    project.write("pause.json", '{"pause_ms": 4}')
    project.commit()
    monkeypatch.setenv("INPUT", str(project.root / "my inputs"))
    project.catalog = [replace(SPEED, command="cat $INPUT/*.json && cat pause.json")]
    project.run("record speed")
    assert [(result["value"], result["command"]) for result in project.results().values()] == [(value, project.catalog[0].command) for value in (5, 4)]


def test_a_rust_benchmark_runs_from_a_new_build(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    release = project.root / "target/release"
    project.write(".gitignore", "target")
    project.write("bench/src/bin/speed.rs", "")
    project.write("tools/speed", f'#!/bin/sh\n[ "$1" = {release}/matrixai ] && sh bench/speed.sh')
    metadata = json.dumps({"target_directory": str(release.parent)})
    project.write("tools/cargo", f"#!/bin/sh\ncase $1 in build) mkdir -p {release}; cp tools/speed {release};; *) echo '{metadata}';; esac")
    for tool in (project.root / "tools").iterdir():
        tool.chmod(0o755)
    project.commit()
    monkeypatch.setenv("PATH", str(project.root / "tools"), prepend=os.pathsep)
    project.catalog = [replace(SPEED, command="speed $MATRIXAI")]
    project.run("record speed")
    assert project.results()["pause"]["value"] == 2
    monkeypatch.setattr(record, "BUILD", "false")
    assert "`false` exited" in project.run("record speed", status=1)
    assert "Pause: 2.0 ms" in project.run(f"try speed --executables {release}")

    debug = release.with_name("debug")
    project.write("tools/speed", f'#!/bin/sh\n[ "$1" = {debug}/matrixai ] && sh bench/speed.sh')
    project.write("tools/cargo", f"#!/bin/sh\ncase $* in build*test*--bin=speed) mkdir {debug}; cp tools/speed {debug};; *) echo '{metadata}';; esac")
    project.commit()
    project.run("record speed --test-build")
    assert project.results()["pause"]["test_build"] and "Zen 3, test build" in project.page()


def test_trying_stores_nothing(project: Project) -> None:
    project.write("engine/lib.rs", "changed")
    assert "Rate: 1,234" in project.run("try speed")
    assert not project.results() and project.page() == PAGE


def test_the_check_finds_an_edited_table_and_changes_nothing(project: Project) -> None:
    project.run("record speed")
    project.run("generate --check")
    right = project.page()
    project.write("bench/README.md", right.replace("1,234", "9,999"))
    assert "out of date" in project.run("generate --check", status=1)
    assert "9,999" in project.page()
    project.run("generate")
    assert project.page() == right


@pytest.mark.parametrize("page", [PAGE.replace("speed", "sped"), PAGE + PAGE, PAGE.replace("<!--/figures-->\n", "", 1)])
def test_wrong_markers_are_refused_without_losing_text(project: Project, page: str) -> None:
    project.write("bench/README.md", page)
    assert "one pair of markers" in project.run("generate", status=1)
    assert project.page() == page


def test_a_changed_unit_needs_a_new_recording(project: Project) -> None:
    project.run("record speed")
    project.catalog = [replace(SPEED, figures=[replace(PAUSE, unit="s")])]
    assert "another unit" in project.run("generate", status=1)
    project.run("record speed")
    assert list(project.results()) == ["pause"]


def test_only_changes_to_a_benchmarks_code_make_it_stale(project: Project) -> None:
    assert "not been recorded" in project.run("stale")
    commit = project.commit()
    project.run("record speed")
    project.git("mv", "engine/lib.rs", "engine/moved.rs")
    for unrelated in ("other/lib.rs", "engine/README.md", "engine/tests/slow.rs", "engine2/lib.rs"):
        project.write(unrelated, "changed")
    project.commit()
    assert project.run("stale") == ""
    project.write("engine/moved.rs", "faster")
    project.prints(per_s=1)
    assert project.run("stale") == f"speed: changed since {commit}: engine, bench/speed.sh\n"
    project.write("bench/results/speed.json", json.dumps(project.results()).replace(commit, "00000000"))
    assert "lacks the commit 00000000" in project.run("stale")


def test_an_unusual_number_of_cores_is_shown(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(16)))
    project.run("record speed")
    assert ", Zen 3, 16 cores |" in project.page()


@pytest.mark.parametrize(
    ("info", "name"),
    [(ZEN_3, "Zen 3"), (ZEN_3.replace(": 1\n", ": 17\n"), "Zen 4"), (XEON, "Skylake"), (f"{XEON} avx512_vnni", "Cascade Lake"), (XEON.replace("85", "143"), "Xeon")],
)
def test_a_cpu_is_named_by_its_generation_or_else_by_its_model(info: str, name: str) -> None:
    assert provenance.cpu(info)["name"] == name
