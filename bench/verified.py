#!/usr/bin/env python3
"""Measures verified programs on three real workers of different owners: python3 bench/verified.py BINARY

The 1,000 tasks of a job sleep, so the workers do not compete for this computer's cores, and a job outlasts the shortest billed rental.
The script prints the cost of a job without checks, with checks on new machines, and with checks once these machines have a record. In a last job, one
worker falsifies a tenth of about 1,000 tasks out of 3,000. The exit status is 1 if a false result reaches the buyer.
"""

import json
import os
import pathlib
import sys
import tempfile
from typing import Any

from language import SlowCluster

TASKS = 1_000


class Market(SlowCluster):
    def start(self, line: str) -> Any:
        return super().start(f"{line} --programs renters" if line.startswith("worker") else line)

    def job(self, script: str, verify: bool, tasks: int = TASKS) -> dict[str, Any]:
        """Runs a job whose tasks should print their indices, and returns its figures."""
        settings = f"name = 'bench'\ntasks = {tasks}\nverify = {json.dumps(verify)}\ncommand = {json.dumps(['sh', '-c', script])}\n"
        pathlib.Path(self.home, "job.toml").write_text(f"{settings}[rent]\nmachines = 3\nbudget = '5'\n")
        job = self.run("job submit job.toml --wait --yes")
        rentals = [rental for rental in self.run("order list --all")["agreements"] if rental["order"] == job["job"]]
        correct = sum(task["stdout"] == f"{task['task']}\n" for task in self.run(f"job tasks {job['job']}"))
        checks = job.get("verification", {"checks": 0, "rejected": []})
        earned = sorted(float(rental["earned"]) for rental in rentals)
        return {"earned_mai": earned, "checks": checks["checks"], "rejected": len(checks["rejected"]), "false_results": tasks - correct}


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    honest = "sleep 0.5; echo {index}"
    with tempfile.TemporaryDirectory() as home:
        market = Market(os.path.abspath(sys.argv[1]), home, [1.0] * 3, throttled=False)
        try:
            figures = {name: market.job(honest, name != "plain") for name in ("plain", "new", "proven")}
            # A task's directory lies in the data directory of its worker.
            figures["liar"] = market.job(f"case $PWD:{{index}} in {home}/0/*9) echo false;; *) echo {{index}};; esac", True, 3 * TASKS)
        finally:
            market.stop()
    for name in ("new", "proven"):
        figures[name]["added_cost"] = round(sum(figures[name]["earned_mai"]) / sum(figures["plain"]["earned_mai"]) - 1, 3)
    print(json.dumps(figures))
    sys.exit(any(job["false_results"] for job in figures.values()))


if __name__ == "__main__":
    main()
