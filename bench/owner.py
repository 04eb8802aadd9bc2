#!/usr/bin/env python3
"""Measures what a Windows worker takes from its PC's owner: python3 bench/owner.py MATRIXAI MATRIXAI.EXE [CASE...]

The worker runs under Wine against a Linux coordinator, so the script needs the variables that `deploy/platforms/wine.sh` exports, and
`deploy/platforms` in PYTHONPATH. Each case prints one JSON object. Without a case, all of them run.

    idle      The memory and the CPU time of a worker with the settings of `share` and without work, while it is online and while it is paused.
              Wine's own processes do not count, but the libraries that Wine loads into the worker do.
    drilling, blocks, training, inference, wasi
              The time from a key press until the worker has stopped computing that kind of work.
"""

import argparse
import json
import os
import re
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from desktop import WORK, Pc, seconds_to_stop
from network import Network, until
from programs import Program

# The worker stays paused for longer than it is observed.
OBSERVED_S = 8
IDLE_S = 10
SETTLING_S = 15
MEASURED_S = 60
# These are the addresses at which Wine loads a 64-bit program.
IMAGE_ADDRESSES = range(0x1_4000_0000, 0x1_7000_0000)
MAPPING = r"(?ms)^([0-9a-f]+)-[0-9a-f]+ (\S+).*?^Rss: +(\d+).*?^Anonymous: +(\d+)"
SHARE_SETTINGS = {"pause_while_used_s": IDLE_S, "pause_on_battery": "true", "pause_on_metered": "true", "keep_awake_s": 7200}


def footprint(pc: Pc, state: str) -> dict[str, float]:
    time.sleep(SETTLING_S)
    before = pc.cpu_s()
    time.sleep(MEASURED_S)
    percent = 100 * (pc.cpu_s() - before) / MEASURED_S
    mappings = re.findall(MAPPING, Path(f"/proc/{pc.process.pid}/smaps").read_text())
    # Wine copies a program's code and constants into anonymous memory, whereas Windows maps them from the file on demand.
    private_kib = sum(int(anonymous) for start, rights, _, anonymous in mappings if "w" in rights or int(start, 16) not in IMAGE_ADDRESSES)
    resident_kib = sum(int(resident) for _, _, resident, _ in mappings)
    return {f"{state}_cpu_percent": percent, f"{state}_private_mib": private_kib / 1024, f"{state}_resident_mib": resident_kib / 1024}


def idle(network: Network, windows: Program) -> dict[str, float]:
    pc = Pc(network, windows, **SHARE_SETTINGS)
    pc.await_online()
    online = footprint(pc, "online")
    windows.text("worker", "pause", f"--data={windows.path(pc.data)}")
    until("the machine is offline", lambda: pc.ledger_status() == "offline")
    return online | footprint(pc, "paused")


def measure(case: str, linux_bin: str, windows_bin: str) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as children:
        linux, windows = Program([linux_bin], Path(directory)), Program(["wine", windows_bin], Path(directory), is_windows=True)
        if case == "idle":
            return idle(Network(linux, children, {}, []), windows)
        pc, desktop = WORK[case].running(Network(linux, children, WORK[case].rules, []), windows, IDLE_S)
        return {"stop_s": seconds_to_stop(pc, desktop, OBSERVED_S)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("linux", type=os.path.abspath)
    parser.add_argument("windows", type=os.path.abspath)
    parser.add_argument("cases", nargs="*", choices=["idle", *WORK])
    args = parser.parse_args()
    if "WINEPREFIX" not in os.environ:
        parser.error("run `. deploy/platforms/wine.sh DIRECTORY` first")
    # A worker that started Wine's own processes would pass its pipes on to them.
    for command in (["wineserver", "--persistent"], ["wine", "cmd", "/c", "exit"]):
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)
    try:
        for case in args.cases or ["idle", *WORK]:
            print(json.dumps({"case": case, **measure(case, args.linux, args.windows)}), flush=True)
    finally:
        subprocess.run(["wineserver", "--kill"], check=False)


if __name__ == "__main__":
    main()
