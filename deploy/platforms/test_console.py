"""The Windows client in a console, which Wine builds on a pseudo-terminal."""

import fcntl
import os
import pty
import re
import select
import signal
import struct
import termios
import tty
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from network import Network
from programs import DEADLINE_S, Program
from test_client import start_box, with_own_machine


class Console:
    def __init__(self, terminal: int) -> None:
        self.terminal, self.screen = terminal, ""

    def resize(self, columns: int, rows: int) -> None:
        fcntl.ioctl(self.terminal, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def type(self, keys: str) -> None:
        os.write(self.terminal, keys.encode())

    def expect(self, text: str) -> None:
        """Reads until a text appears. Wine draws spaces with escape sequences, so both are ignored."""
        while text.replace(" ", "") not in re.sub(r"\x1b\[[0-9;?]*[A-Za-z]|\s", "", self.screen):
            assert select.select([self.terminal], [], [], DEADLINE_S)[0], f"{text!r} is not in {self.screen!r}"
            try:
                self.screen += os.read(self.terminal, 4096).decode(errors="replace")
            except OSError as error:
                raise AssertionError(f"{text!r} is not in {self.screen!r}") from error


@contextmanager
def in_console(program: Program, *args: str, status: int = 0) -> Iterator[Console]:
    """Runs a command in a window of 120 columns and 30 rows. It must end with `status` after the block."""

    def take_terminal() -> None:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)

    terminal, device = pty.openpty()
    # Wine would leave Ctrl-C and Ctrl-Z to the pseudo-terminal, which turns them into signals.
    tty.setraw(device)
    console = Console(terminal)
    console.resize(120, 30)
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), device)
    with program.start(*args, **streams, start_new_session=True, preexec_fn=take_terminal) as child:
        os.close(device)
        try:
            yield console
            assert child.wait(DEADLINE_S) == status, console.screen
        finally:
            child.kill()
            os.close(terminal)


def test_a_password_is_typed_without_echo(linux: Program, windows: Program) -> None:
    password, key = "correct-hörse-battery", windows.json("account", "key")["key"]
    with in_console(windows, "account", "backup", "locked.key") as console:
        for prompt in ("New password for locked.key:", "Repeat the password:"):
            console.expect(prompt)
            console.type(password + "\r")
    assert "battery" not in console.screen
    unlocked = replace(linux, variables={"MATRIXAI_PASSWORD": password})
    assert unlocked.json(f"--key={windows.home / 'locked.key'}", "account", "key")["key"] == key


def test_a_remote_terminal_gets_the_size_and_the_keys(network: Network, windows: Program) -> None:
    client = with_own_machine(network, windows)
    start_box(client)
    script = "stty raw -echo; echo size=$(stty size); echo keys=$(head -c 4 | od -An -tx1); head -c 1; exit 9"
    with in_console(client, "ssh", "-t", "box", "--", script, status=9) as console:
        console.expect("size=30 120")
        # Ctrl-Z must not end the input. Wine delivers neither Ctrl-C nor the arrows as characters.
        console.type("\x1aäx")
        console.expect("keys=1a c3 a4 78")
        console.type("q")


def test_invalid_utf8_does_not_end_the_output(network: Network, windows: Program) -> None:
    client = with_own_machine(network, windows)
    script = r"printf 'one\377two\n'; printf 'three\377four\n' >&2"
    for command in (["run", "--", "sh", "-c", script], ["ssh", "box", "--", script]):
        if command[0] == "ssh":
            start_box(client)
        with in_console(client, *command) as console:
            console.expect("one\ufffdtwo")
            console.expect("three\ufffdfour")
