"""Follows the steps of a tutorial as a reader would, in Bash on a pseudo-terminal."""

import contextlib
import os
import re
import select
import signal
import subprocess
import termios
import time
from pathlib import Path

from transcript import Step

# The longest time that one step may take. Only a failing test waits this long.
DEADLINE_S = 300
POLL_INTERVAL_S = 0.5
ROWS, COLUMNS = 50, 100
# The shell prints this line after each command.
STATUS_LINE = re.compile(r"\x1e(\d+)\n")
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Terminal:
    """A shell that keeps its directory, variables and background jobs between commands."""

    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        self.screen, device = os.openpty()
        termios.tcsetwinsize(device, (ROWS, COLUMNS))
        self.shell = subprocess.Popen(
            ["bash", "--norc", "-o", "pipefail"],
            stdin=subprocess.PIPE,
            stdout=device,
            stderr=device,
            cwd=directory,
            env=environment,
            start_new_session=True,
        )
        os.close(device)
        self.printed = b""
        # Like an interactive shell, this one survives Ctrl-C.
        self.run("trap : INT")

    def start(self, command: str) -> None:
        """Starts a command without waiting for it."""
        assert self.shell.stdin
        self.printed = b""
        self.shell.stdin.write(f"{{ {command}\n}} < /dev/null; printf '\\36%d\\n' $?\n".encode())
        self.shell.stdin.flush()

    def output(self) -> str:
        """Returns what the current command has printed, without lines that it has overwritten."""
        text = ESCAPE_SEQUENCE.sub("", self.printed.decode(errors="replace"))
        return "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in text.split("\n"))

    def read(self, deadline: float) -> None:
        """Waits until the command prints more."""
        ready, _, _ = select.select([self.screen], [], [], max(deadline - time.monotonic(), 0))
        assert ready, f"the command timed out after printing:\n{self.output()}"
        self.printed += os.read(self.screen, 1 << 16)

    def wait(self) -> tuple[int, str]:
        """Waits for the current command, and returns its exit status and output."""
        deadline = time.monotonic() + DEADLINE_S
        while not (end := STATUS_LINE.search(self.output())):
            self.read(deadline)
        return int(end[1]), end.string[: end.start()]

    def run(self, command: str) -> tuple[int, str]:
        """Runs a command, and returns its exit status and output."""
        self.start(command)
        return self.wait()

    def close(self) -> None:
        """Kills the shell and everything that it has started."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.shell.pid, signal.SIGKILL)
        self.shell.communicate()
        os.close(self.screen)


class Reader:
    """A reader with one terminal for commands, and possibly another in which a cluster runs."""

    def __init__(self, home: Path, environment: dict[str, str]) -> None:
        self.home, self.environment = home, environment
        self.terminals = [Terminal(home, environment)]

    def follow(self, step: Step) -> str:
        """Performs a step, checks its exit status and output, and returns the output."""
        terminal = self.terminals[-1]
        deadline = time.monotonic() + DEADLINE_S
        match step.action:
            case "file":
                Path(terminal.run("pwd")[1].strip(), step.text).write_text(step.shown)
                return ""
            case "run":
                status, output = terminal.run(step.text)
            case "poll":
                status, output = terminal.run(step.text)
                while status or step.missing_line(output) or not re.search(step.until, output):
                    assert time.monotonic() < deadline, f"`{step.text}` still prints:\n{output}"
                    time.sleep(POLL_INTERVAL_S)
                    status, output = terminal.run(step.text)
            case "foreground":
                terminal.start(step.text)
                last_line = Step("run", step.text, step.shown.splitlines()[-1])
                while last_line.missing_line(output := terminal.output()):
                    assert not STATUS_LINE.search(output), f"`{step.text}` exited:\n{output}"
                    terminal.read(deadline)
                status = 0
                self.terminals.append(Terminal(self.home, self.environment))
            case "interrupt":
                os.killpg(self.terminals[0].shell.pid, signal.SIGINT)
                status, output = self.terminals[0].wait()
        assert status == step.status, f"`{step.text}` exited with {status}:\n{output}"
        missing = step.missing_line(output)
        assert missing is None, f"`{step.text}` did not print\n{missing}\nIt printed:\n{output}"
        return output

    def close(self) -> None:
        """Kills whatever still runs in the reader's terminals."""
        for terminal in self.terminals:
            terminal.close()
