"""Paying in and withdrawing in a backed network, on the local chain of deploy/chain."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect

from network import Computer, get
from visitor import PASSWORD, Visitor

# An example of EIP-55.
RECEIVER = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed"


class BackedNetwork:
    """The local chain, four coordinators and a transaction sender. An account needs a balance of 1 MAI."""

    def __init__(self, chain_program: str, home: Path, children: ExitStack) -> None:
        self.chain_program, self.chain_data = chain_program, home / "chain"
        command = [chain_program, "run", "--data", str(self.chain_data), "--finality-blocks", "1"]
        child = children.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        children.callback(child.terminate)
        assert child.stdout is not None
        chain = json.loads(child.stdout.readline())
        self.url = chain["url"]
        self.payer, deployer, sender = (wallet["file"] for wallet in chain["wallets"][:3])

        program, ready = os.path.abspath(os.environ["MATRIXAI_BIN"]), []
        for number in range(4):
            host = Computer(program, home / f"coordinator-{number}", "", children)
            host.env["MATRIXAI__CHAIN__POLL_INTERVAL_MS"] = "500"
            options = f"coordinator --data data --grpc 127.0.0.1:0 --web 127.0.0.1:0 --chain-url {self.url}"
            ready.append(host.serve(*options.split())[1])
        self.web = f"http://{ready[0]['web']}"
        self.operator = Computer(program, home / "operator", ",".join(of["grpc"] for of in ready), children)
        guardian = self.operator.run("reserve", "wallet", "guardian.wallet")["address"]
        deploy = (
            f"reserve deploy --chain-url {self.url} --wallet {deployer} --token {chain['token']} --guardian {guardian} "
            "--delay 2s --daily-cap 10 --sweep-fee 0.1 --sweep-min 2 --withdrawal-fee 0.2"
        )
        self.contract = self.operator.run(*deploy.split())["contract"]
        first, second = (self.operator.run("account", "key", "--key", key)["key"] for key in ("1.key", "2.key"))
        init = (
            f"cluster init --reserve {self.contract} --chain-url {self.url} --tolerate 1 --no-measuring "
            f"--minimum-balance 1 --admin-threshold 2 --admin {first} --admin {second}"
        )
        self.operator.run(*init.split())
        self.operator.serve(*f"reserve send --chain-url {self.url} --wallet {sender} --poll-interval 500ms".split())

    def chain(self, subcommand: str, *args: str) -> str:
        return self.operator.shell(self.chain_program, subcommand, "--data", str(self.chain_data), *args).strip()


@pytest.fixture
def backed(tmp_path: Path) -> Iterator[BackedNetwork]:
    path = os.pathsep.join([os.environ["PATH"], str(Path.home() / ".cache/matrixai-ci/bin")])
    program = shutil.which("matrixai-local-chain", path=path)
    if program is None:
        pytest.skip("the local chain is not installed: run deploy/chain/build.sh")
    with ExitStack() as children:
        yield BackedNetwork(program, tmp_path, children)


def withdraw(visitor: Visitor, receiver: str, mai: str) -> None:
    visitor.field("Receiving address").fill(receiver)
    visitor.field("MAI, including the fee").fill(mai)
    visitor.press("Withdraw", "#withdraw")


def test_a_newcomer_pays_in_and_withdraws(backed: BackedNetwork, visit: Callable[..., Visitor]) -> None:
    user = visit(f"{backed.web}/account")
    user.field("Password for your key").fill(PASSWORD)
    user.field("Confirm password").fill(PASSWORD)
    user.press("Create my key")
    account = user.saves("Save my key").stem.removeprefix("matrixai-")
    user.press("I have saved it")
    user.sees("Pay in first")
    address = user.page.locator("#pay-in code").inner_text()
    assert address == get(f"{backed.web}/api/pay-in/{account}")["address"]
    user.looks("newcomer")

    backed.chain("transfer", "--wallet", backed.payer, address, "0.5")
    user.sees("0.5 MAI waiting for 1.5 MAI more", "#pay-in")
    backed.chain("finality", "stop")
    backed.chain("transfer", "--wallet", backed.payer, address, "29.6")
    user.sees("30 MAI to be credited once the chain has finalised the sweep", "#pay-in")
    backed.chain("finality", "resume")
    user.sees("30 MAI have arrived")
    user.press("Open my account")
    user.sees("Balance 30.00 MAI", "#who")
    user.sees("you can replace it with your recovery file", "#key")
    user.sees("Pay-in", "#statement")
    expect(user.page.locator("main")).not_to_contain_text("test money")

    user.page.reload()
    user.unfold("Withdraw money")
    withdraw(user, RECEIVER.replace("605", "606"), "15")
    user.sees("checksum", "#withdraw [role=alert]")
    withdraw(user, address, "15")
    user.sees("your own pay-in address", "#withdraw [role=alert]")
    withdraw(user, "0x" + get(f"{backed.web}/api/pay-in/{account}")["account"], "15")
    user.sees("the id of an account", "#withdraw [role=alert]")
    withdraw(user, RECEIVER, "15")
    user.sees("The fee is 0.4 MAI, so the receiver gets 14.6 TEST on chain 31337.", "dialog")
    user.signs(f"Withdraw 15 MAI to the address {RECEIVER.lower()}")
    user.sees("Balance 15.00 MAI", "#who")
    # The first half is paid today, and the second one waits for tomorrow's cap.
    expect(user.page.locator("#withdrawals tbody tr")).to_have_text([re.compile("queued for the daily cap")])
    assert backed.chain("balance", RECEIVER) == "7.300000"
    user.looks("backed-account")

    user.page.goto(f"{backed.web}/economy")
    expect(user.page.locator("#solvency dd")).to_have_text(["22.5 TEST", "15 MAI", "7.5 MAI", "0 MAI"])
    user.sees(backed.contract, "#contract")
    user.looks("backed-economy")
    audit = backed.operator.run("audit", "--from", "genesis", "--chain-url", backed.url)["reserve"]
    assert (audit["chain"]["balance"], audit["chain"]["difference"]) == ("22.5", None)

    # Tokens for a key that has been replaced would be lost, because it can never open an account.
    def is_offered_an_address(file: str) -> bool:
        key = backed.operator.run("account", "key", "--key", file)["key"]
        cookie = f"key{backed.web.rpartition(':')[2]}={key}"
        return 'id="pay-in"' in visit(backed.web).page.request.get(f"{backed.web}/account", headers={"cookie": cookie}).text()

    backed.operator.run("account", "rotate", "3.key", "--key", "2.key")
    backed.operator.run("account", "rotate", "4.key", "--key", "3.key")
    assert [is_offered_an_address(file) for file in ("2.key", "3.key", "new.key")] == [False, False, True]
