"""The contract's gas on ethrex, and the controls of `matrixai-local-chain`."""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from evm import Contract, Ethrex
from gas import measure
from world import RECEIVER, SENDER, compiled

PROGRAM = Ethrex.program() or ""
pytestmark = pytest.mark.skipif(not PROGRAM, reason="it needs matrixai-local-chain, which deploy/chain/build.sh installs")


@pytest.fixture
def chain() -> Iterator[Ethrex]:
    with Ethrex.start(PROGRAM) as started:
        yield started


def run(chain: Ethrex, subcommand: str, *arguments: object) -> str:
    """Returns the output of a subcommand, and raises RuntimeError with its error message if it fails."""
    data = Path(chain.description["wallets"][0]["file"]).parent
    result = subprocess.run([PROGRAM, subcommand, "--data", data, *map(str, arguments)], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise RuntimeError(result.stderr)
    return result.stdout.strip()


def block(chain: Ethrex, tag: str) -> Any:
    return chain.rpc("eth_getBlockByNumber", tag, False)


def number(chain: Ethrex, tag: str) -> int:
    return int(block(chain, tag)["number"], 16)


def is_included(chain: Ethrex, transaction: str) -> bool:
    return chain.rpc("eth_getTransactionReceipt", transaction) is not None


def test_gas_meets_its_targets(chain: Ethrex) -> None:
    gas = measure(chain)
    assert gas["later_sweep"] < gas["first_sweep"] <= 200_000
    assert gas["withdrawal_one_sender"] < gas["withdrawal_two_senders"] <= 250_000
    # This case misses the target, because the token creates a balance for each sender. It must cost no more than those two slots.
    assert gas["withdrawal_two_empty_senders"] - gas["withdrawal_two_senders"] < 2 * 17_100 + 500


def test_a_wallet_transfers_tokens_unless_the_receiver_is_blocked() -> None:
    with Ethrex.start(PROGRAM, block_ms=1000) as chain:
        wallet = chain.description["wallets"][1]
        assert is_included(chain, run(chain, "transfer", "--wallet", wallet["file"], RECEIVER.address, "12.5"))
        assert (run(chain, "balance", RECEIVER.address), run(chain, "balance", wallet["address"])) == ("12.500000", "999987.500000")
        run(chain, "block", RECEIVER.address)
        with pytest.raises(RuntimeError, match="the token refused the transfer"):
            run(chain, "transfer", "--wallet", wallet["file"], RECEIVER.address, "1")
        run(chain, "unblock", RECEIVER.address)
        assert not Contract(chain, compiled("TestToken.vy"), chain.description["token"]).view("blocked", RECEIVER.address)
        with pytest.raises(RuntimeError, match="at most 6 decimals"):
            run(chain, "transfer", "--wallet", wallet["file"], RECEIVER.address, "0.0000001")


def test_a_reorganisation_drops_only_unfinalised_transactions(chain: Ethrex) -> None:
    token = Contract(chain, compiled("TestToken.vy"), chain.description["token"])
    token.send(SENDER, "approve", RECEIVER.address, 1)
    run(chain, "mine", 2)
    run(chain, "finality", "stop")
    finalised = block(chain, "finalized")
    assert number(chain, "latest") - number(chain, "finalized") == 2
    lost = chain.submit(SENDER, token.address, token.code.calldata("approve", RECEIVER.address, 2))
    run(chain, "mine", 3)
    head = block(chain, "latest")
    assert token.view("allowance", SENDER.address, RECEIVER.address) == 2

    with pytest.raises(RuntimeError, match="only 5 blocks are not finalised"):
        run(chain, "reorganise", 6)
    assert (run(chain, "reorganise", 2), is_included(chain, lost)) == ("2", True)
    assert (run(chain, "reorganise"), is_included(chain, lost)) == ("5", False)
    assert block(chain, "finalized") == finalised
    assert block(chain, "latest")["number"] == head["number"] and block(chain, "latest")["hash"] != head["hash"]
    assert token.view("allowance", SENDER.address, RECEIVER.address) == 1
    assert chain.rpc("eth_getLogs", {"fromBlock": hex(number(chain, "finalized") + 1), "toBlock": "latest", "address": token.address, "topics": []}) == []

    # The same transaction can be sent again.
    run(chain, "finality", "resume")
    assert chain.submit(SENDER, token.address, token.code.calldata("approve", RECEIVER.address, 2)) == lost
    run(chain, "mine")
    assert is_included(chain, lost)
    assert number(chain, "latest") - number(chain, "finalized") == 2


def test_transactions_can_be_held_or_priced_out(chain: Ethrex) -> None:
    for hold, release in [(("transactions", "hold"), ("transactions", "release")), (("min-tip", 2), ("min-tip", 1))]:
        run(chain, *hold)
        transaction = chain.submit(SENDER, RECEIVER.address, b"")
        run(chain, "mine", 2)
        assert not is_included(chain, transaction)
        run(chain, *release)
        run(chain, "mine")
        assert is_included(chain, transaction)

    run(chain, "min-tip", 100)
    stuck, replacement = (chain.submit(SENDER, RECEIVER.address, b"", tip=tip) for tip in (99, 200))
    run(chain, "mine")
    assert (is_included(chain, stuck), is_included(chain, replacement)) == (False, True)


def test_the_clock_starts_at_the_wall_clock_and_can_advance(chain: Ethrex) -> None:
    started = chain.now()
    assert abs(started - time.time()) < 600
    run(chain, "advance", 86_400)
    assert 86_400 <= chain.now() - started < 86_400 + 600


def test_an_address_can_be_given_ether(chain: Ethrex) -> None:
    run(chain, "fund", RECEIVER.address)
    assert int(chain.rpc("eth_getBalance", RECEIVER.address, "latest"), 16) == 100 * 10**18
