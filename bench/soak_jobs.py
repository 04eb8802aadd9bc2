"""The jobs of soak.py. Each kind has its own buyer, and raises a Violation if, for example, its result differs from the reference."""

import hashlib
import json
import shlex
import shutil
import time
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import BrokenExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from soak_cluster import (
    COMMAND_TIMEOUT_S,
    COORDINATORS,
    ROOT,
    Cluster,
    CommandError,
    Node,
    call,
    until,
)
from soak_findings import LostCommand, Violation, WrongResult

TASKS, CALLS = 4, 40
# The jobs of these kinds use the features that need the most setup, so the trial begins with them.
KINDS = ["executor", "team", "windows", "history", "array", "verified", "wasm", "encrypted", "training", "inference", "table", "volume", "workspace", "gateway"]
TRAINING = "train --data example:stories --layers 1 --width 32 --heads 2 --inner 64 --steps 12 --batch 4 --sync step --seed 1"
INFERENCE = "infer --model model --input prompts.txt --max-tokens 8"
RENT = "--budget 1 --yes"
BOX = "--image box.tar --volume notes:/data"
# The lying worker's result differs, because its virtual machine lacks the variable.
PRODUCT = rb"""
#include <stdio.h>
#include <stdlib.h>
int main(int n, char **a) { printf("%d\n", getenv("MATRIXAI_TASKS") ? atoi(a[1]) * atoi(a[2]) : -1); }
"""


def expect(got: object, wanted: object) -> None:
    if got != wanted:
        raise WrongResult(f"expected {wanted!r}, got {got!r}")


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def answers(directory: Path) -> dict[str, Any]:
    lines = map(json.loads, (directory / "output.jsonl").read_text().splitlines())
    return {line["custom_id"]: line["response"]["body"]["choices"] for line in lines}


def outputs(job: Any) -> list[str]:
    return [task["stdout"] for task in sorted(job["results"], key=lambda task: int(task["task"]))]


class Jobs:
    def __init__(self, cluster: Cluster, kinds: list[str], windows_worker: Node | None) -> None:
        self.cluster, self.home, self.windows_worker = cluster, cluster.home, windows_worker
        self.repeated_proofs = 0
        self.kinds: dict[str, Callable[[int], None]] = {kind: getattr(self, kind) for kind in kinds}
        for buyer in KINDS:
            cluster.open_funded_account(buyer)
        (self.home / "members").mkdir()
        cluster.run("access add lead --role admin --daily-budget 100 --out members/lead.key", key="team")
        # These are the names of the members whose revocation has been acknowledged.
        self.revoked: set[str] = set()
        # For each completed job of the kind `history`, this is its output.
        self.completed: dict[str, str] = {}
        # The Python package would pass this script's environment on to the program.
        self.launcher = self.home / "launcher"
        self.launcher.write_text(f'#!/bin/sh\nexec {shlex.join([*cluster.with_environment(), str(cluster.binary)])} "$@"\n')
        self.launcher.chmod(0o755)
        (self.home / "prompts.txt").write_text("Once upon a time\nThe little\nOne day\n")
        cluster.run(f"{TRAINING} --here --out model", key="training")
        cluster.run(f"{INFERENCE} --here --out answers", key="inference")
        call("clang", "--target=wasm32-wasi", "-O2", "-x", "c", "-", "-o", self.home / "product.wasm", stdin=PRODUCT)
        shutil.copy(ROOT / "deploy/examples/digits.csv.gz", self.home)
        table = (ROOT / "deploy/examples/digits.toml").read_text()
        for old, new in [("[192, 64]", "[16]"), ("virtual_workers = 28", "virtual_workers = 4"), ("rounds = 12", "rounds = 3"), ("0.93", "0.5"), ("machines = 3", "machines = 2")]:
            table = table.replace(old, new)
        (self.home / "digits.toml").write_text(table)
        # For each machine, the number of verified jobs that have discarded its results.
        self.rejected: Counter[str] = Counter()
        # For each buyer with a volume, the turns whose lines are known to be saved.
        self.saved: dict[str, set[str]] = {"volume": set(), "workspace": set()}
        for buyer in self.saved:
            cluster.run("volume create notes", key=buyer)
        cluster.run("gateway --data site add --model model --name rented --daily-budget 50 --max-replicas 1 --yes", key="gateway")
        cluster.run("gateway --data site add --model model --name local --here", key="gateway")
        self.api_key = cluster.run("gateway --data site key add team", key="gateway")["api_key"]
        self.server = cluster.spawn("gateway", cluster.binary, "--output=json", "--key=gateway.key", "gateway", "--data=site", "--listen=127.0.0.1:0")
        assert self.server.stdout
        self.base_url = json.loads(self.server.stdout.readline())["base_url"]

    def array(self, turn: int) -> None:
        job = self.cluster.run(f"run {RENT} --tasks {TASKS} -- sh -c", f"sleep {turn % 10}; echo {turn} {{index}}", key="array")
        expect(outputs(job), [f"{turn} {index}\n" for index in range(TASKS)])

    def verified(self, turn: int) -> None:
        """Without the full path, BusyBox's shell would run its own applet instead of the liar's program."""
        line, script = f"run {RENT} --verify 100% --require-check --tasks {TASKS} -- sh -c", f"echo {turn} {{index}} | /usr/bin/sha1sum"
        try:
            job = self.cluster.run(line, script, key="verified")
        except CommandError as error:
            # A job that fails may still have outvoted a machine.
            verification = error.value.get("verification", {})
            self.rejected.update(verification.get("rejected", []))
            # The liar and one honest machine differ, and no third owner is free to break the tie.
            if verification.get("reproducible") is False:
                raise CommandError("not_reproducible", str(error)) from error
            raise
        self.rejected.update(job["verification"]["rejected"])
        expect(outputs(job), [hashlib.sha1(f"{turn} {index}\n".encode()).hexdigest() + "  -\n" for index in range(TASKS)])

    def multiply(self, turn: int, *options: str, key: str) -> Any:
        job = self.cluster.run(f"run {RENT} --require-check --wasm product.wasm --tasks {TASKS}", *options, "--", str(turn), "{index}", key=key)
        expect(outputs(job), [f"{turn * index}\n" for index in range(TASKS)])
        return job

    def wasm(self, turn: int) -> None:
        self.multiply(turn, key="wasm")

    def windows(self, turn: int) -> None:
        """Runs WASI tasks on the Windows worker, and has Linux workers verify all of them."""
        assert self.windows_worker
        machine = self.windows_worker.machine
        try:
            job = self.multiply(turn, f'--where=machine == "{machine}"', "--verifiers=true", "--verify=100%", key="windows")
        except CommandError as error:
            if error.code != "no_machines":
                raise
            # The message may name the query as the cause. That is false for the other kinds, but true here.
            raise CommandError(error.code, "the Windows worker or its verifier is busy or offline") from error
        if (machines := {task["machine"] for task in job["results"]}) != {machine}:
            raise Violation(f"the job has asked for the machine {machine}, and has run on {machines}")

    def executor(self, turn: int) -> None:
        """Calls a function with a large shared argument, in interpreters on up to two rented machines."""
        # The package is imported here, so that the script can report its absence among the other prerequisites.
        import matrixai

        def salted_digest(data: bytes, salt: int, pause_s: float) -> str:
            time.sleep(pause_s)
            return hashlib.sha256(data + bytes([salt])).hexdigest()

        data = hashlib.shake_128(str(turn).encode()).digest(1 << 18)
        try:
            pool = matrixai.Cluster(key=self.home / "executor.key", program=self.launcher).executor(2, budget="1", rent=2)
            try:
                futures = [pool.submit(salted_digest, data, salt, 0.2) for salt in range(CALLS)]
                results = [future.result(COMMAND_TIMEOUT_S) for future in futures]
            finally:
                pool.terminate_workers()
        except matrixai.MatrixAIError as error:
            raise CommandError(error.code, str(error)) from error
        except BrokenExecutor as error:
            raise CommandError("broken_executor", str(error)) from error
        except TimeoutError as error:
            raise CommandError("hung", "a call of the executor has not returned") from error
        expect(results, [salted_digest(data, salt, 0) for salt in range(CALLS)])

    def expect_refusal(self, code: str, line: str, key: str) -> None:
        try:
            self.cluster.run(line, key=key)
        except CommandError as error:
            if error.code == code:
                return
            raise Violation(f"expected the refusal {code}, got {error}") from error
        raise (LostCommand if code == "key_revoked" else Violation)(f"`{line}` has succeeded instead of being refused with {code}")

    def team(self, turn: int) -> None:
        """An admin's delegated key adds a member, who runs a job. The admin then revokes the member while a second job is open."""
        run, name = self.cluster.run, f"member-{turn}"
        member, lead = f"members/{name}", "members/lead"
        run(f"access add {name} --role submit --daily-budget 5 --out {member}.key", key=lead)
        try:
            self.expect_refusal("beyond_role", f"account transfer {self.cluster.honest[0].owner} 1", member)
            expect(outputs(run(f"run {RENT} --no-folder -- echo {turn}", key=member)), [f"{turn}\n"])
            job = run(f"run {RENT} --no-folder --detach -- sleep 3600", key=member)["job"]
        finally:
            run(f"access revoke {name} --cancel-jobs", key=lead)
            self.revoked.add(name)
            self.expect_refusal("key_revoked", f"volume create {name}", member)
        # A fault of its machine may have ended the job before the revocation.
        if (state := run(f"job status {job}", key="team")["state"]) not in ("cancelled", "failed"):
            raise LostCommand(f"the job {job} is {state} after `access revoke --cancel-jobs`")

    def check_revocations(self) -> None:
        members = {member["name"] for member in self.cluster.run("access list", key="team")}
        if "lead" not in members or members & self.revoked:
            raise LostCommand(f"the team must have the member lead and no revoked one, but has {sorted(members)}")

    def check_completed(self, job: str) -> None:
        """Reads an earlier job of the kind `history`. It has retired if its pay is no longer locked."""
        try:
            state = self.cluster.run(f"job status {job}", key="history")["state"]
        except CommandError as error:
            if error.code not in ("not_found", "data_loss"):
                raise
            state = error.code
        if state != "completed":
            raise LostCommand(f"the job {job} was completed, and its state is now {state}")
        expect([task["stdout"] for task in self.cluster.run(f"job output {job}", key="history")], [self.completed[job]])

    def history(self, turn: int) -> None:
        """Reads an old job and runs one that depends on it, so the coordinators must recall the old one from their records."""
        dependency = ""
        if self.completed:
            old = list(self.completed)[(len(self.completed) - 1) // 2]
            self.check_completed(old)
            dependency = f"--after {old}"
        job = self.cluster.run(f"run {RENT} --no-folder {dependency} -- echo {turn}", key="history")
        expect(outputs(job), [f"{turn}\n"])
        self.completed[job["job"]] = f"{turn}\n"

    def encrypted(self, turn: int) -> None:
        data = hashlib.shake_128(str(turn).encode()).digest(1 << 20)
        (self.home / "secret").write_bytes(data)
        owners = ",".join(node.owner for node in self.cluster.workers)
        job = self.cluster.run(f"run {RENT} --trust {owners} --input secret -- sha256sum secret", key="encrypted")
        expect(outputs(job), [f"{hashlib.sha256(data).hexdigest()}  secret\n"])

    def training(self, turn: int) -> None:
        out = self.home / f"model-{turn}"
        self.cluster.run(f"{TRAINING} {RENT} --machines 2 --out {out}", key="training")
        expect(digest(out / "model.safetensors"), digest(self.home / "model/model.safetensors"))
        shutil.rmtree(out)

    def inference(self, turn: int) -> None:
        out = self.home / f"answers-{turn}"
        self.cluster.run(f"{INFERENCE} {RENT} --machines 2 --out {out}", key="inference")
        expect(answers(out), answers(self.home / "answers"))
        shutil.rmtree(out)

    def table(self, turn: int) -> None:
        """The beacon seeds each job, so there is no reference, and the whole proof is recomputed instead."""
        job, out = self.cluster.run("job submit digits.toml --wait", key="table")["job"], self.home / f"table-{turn}"

        def is_signed() -> bool:
            _, warnings = self.cluster.run_with_stderr(f"proof make --job {job} {out}", key="table")
            # The record and the receipt are signed separately, and the command warns about either.
            signers, receipt = (json.loads((out / name).read_text()) for name in ("proof/signatures.json", "receipt.json"))
            has_majority = 2 * len(signers) > COORDINATORS and "signatures" in receipt
            expect("collect more signatures" in warnings, not has_majority)
            self.repeated_proofs += not has_majority
            return has_majority

        # A restarted coordinator may still be unable to sign when the next one has a fault. The command then asks to be repeated.
        until(f"a majority has signed the record and the receipt of {job}", is_signed)
        expect(self.cluster.run(f"proof verify --all {out}", key="table")["holds"], True)
        shutil.rmtree(out)

    def check_volume(self, buyer: str) -> None:
        out = self.home / f"{buyer}-notes"
        shutil.rmtree(out, ignore_errors=True)
        self.cluster.run(f"volume get notes -o {out}", key=buyer)
        lost = self.saved[buyer] - {line for path in out.glob("turns") for line in path.read_text().split()}
        # Each loss is reported once, so that it does not fail all later turns.
        self.saved[buyer] -= lost
        if lost:
            raise LostCommand(f"the volume lacks the saved turns {sorted(lost)}")

    def volume(self, turn: int) -> None:
        job = self.cluster.run(f"run {RENT} {BOX} --no-folder -- sh -c", f"echo {turn} >> /data/turns; sleep {turn % 10}", key="volume")
        if not job.get("unsaved_volumes"):
            self.saved["volume"].add(str(turn))
        self.check_volume("volume")

    @contextmanager
    def blaming_provider(self, workspace: str) -> Iterator[None]:
        """Turns the error of a command on a workspace into `machines_failed`, if the ledger confirms that its machine is the cause."""
        try:
            yield
        except CommandError as error:
            job = self.cluster.run(f"job show {workspace}", key="workspace")
            # A full disk can end a workspace, and the lying worker vanishes for good.
            has_failed = error.code == "job_closed" and job["fault"] == "provider"
            is_lost = error.code == "unreachable" and ("is unreachable" in job["reason"] or any(of["lost"] for of in job["machines"]))
            if has_failed or is_lost:
                raise CommandError("machines_failed", str(error)) from error
            raise

    def workspace(self, turn: int) -> None:
        job = self.cluster.run(f"rent {RENT} {BOX} --detach", key="workspace")["job"]
        try:
            with self.blaming_provider(job):
                self.cluster.run(f"ssh {job} --", f"echo {turn} >> /data/turns", key="workspace")
        finally:
            with self.blaming_provider(job):
                stopped = self.cluster.run(f"stop {job}", key="workspace")
        if not stopped.get("unsaved_volumes") and not stopped.get("unconfirmed_saves"):
            self.saved["workspace"].add(str(turn))
        self.check_volume("workspace")

    def complete(self, model: str, prompt: str) -> str:
        body = json.dumps({"model": model, "prompt": prompt, "max_tokens": 8, "temperature": 0}).encode()
        request = urllib.request.Request(f"{self.base_url}/completions", body, {"Authorization": f"Bearer {self.api_key}", "Content-Type": "application/json"})
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=COMMAND_TIMEOUT_S) as response:
                return str(json.load(response)["choices"][0]["text"])
        except urllib.error.HTTPError as error:
            raise CommandError(f"http {error.code}", error.read().decode()) from error
        except OSError as error:
            raise CommandError("hung", f"the gateway has not answered: {error}") from error

    def gateway(self, turn: int) -> None:
        expect(self.complete("rented", f"On day {turn}"), self.complete("local", f"On day {turn}"))
