"""The program of each platform, and how it is started on this Linux machine."""

import json
import os
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

# This deadline only ends hung tests. It is not a performance requirement.
DEADLINE_S = 600


@dataclass(frozen=True)
class Program:
    """`matrixai` for one platform, which keeps its settings and caches under `home` and runs there."""

    command: list[str]
    home: Path
    is_windows: bool = False
    variables: dict[str, str] = field(default_factory=dict)

    def path(self, path: Path) -> str:
        """Returns an absolute path as the program's users would write it."""
        return "Z:" + str(path).replace("/", "\\") if self.is_windows else str(path)

    def environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("MATRIXAI_")}
        own = {f"XDG_{kind.upper()}_HOME": self.path(self.home / kind) for kind in ("cache", "config", "data", "state")}
        return inherited | own | {"HF_HOME": self.path(self.home / "hub")} | self.variables

    def start(self, *args: str, **options: Any) -> "subprocess.Popen[bytes]":
        """Starts the program with the options of `subprocess.Popen`."""
        return subprocess.Popen([*self.command, *args], **{"cwd": self.home, "env": self.environment(), **options})

    def attempt(self, *args: str, stdin: bytes = b"", **options: Any) -> "subprocess.CompletedProcess[bytes]":
        """Runs the program to its end, whatever its exit status."""
        options = {"cwd": self.home, "env": self.environment(), "timeout": DEADLINE_S, **options}
        return subprocess.run([*self.command, *args], input=stdin, capture_output=True, check=False, **options)

    def text(self, *args: str, **options: Any) -> str:
        """Returns the standard output of a run that must succeed."""
        done = self.attempt(*args, **options)
        assert done.returncode == 0, f"{args} ended with {done.returncode}: {done.stderr.decode(errors='replace')}"
        return done.stdout.decode()

    def json(self, *args: str, **options: Any) -> Any:
        """Returns the last JSON value that a successful run prints."""
        return json.loads(self.text("--output=json", *args, **options).splitlines()[-1])
