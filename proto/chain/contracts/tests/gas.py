"""Measures the gas of the reserve's transactions on ethrex, and prints it as a JSON object.

    deploy/chain/build.sh && PYTHONPATH=proto/chain/contracts python3 proto/chain/contracts/tests/gas.py

The token is the test token behind a proxy, because USDC is behind one too. Three of four signers sign. A transfer costs 17,100 gas more if its
recipient has no tokens yet. That is so for the reserve and the sender in the first sweep, for the receiver of every withdrawal, and for both senders
in the last withdrawal. The figure of a withdrawal is the sum of its request and its payment.
"""

import json
import sys

from evm import Contract, Ethrex, Key, keccak
from world import (
    ACCOUNT,
    DELAY,
    DEPLOYER,
    OTHER_SENDER,
    SENDER,
    SWEEP_FEE,
    TOKEN,
    World,
    compiled,
)


def measure(chain: Ethrex) -> dict[str, int]:
    implementation = compiled("TestToken.vy").deploy(chain, DEPLOYER)
    proxy = compiled("tests/Proxy.vy").deploy(chain, DEPLOYER, implementation.address)
    world = World(chain, compiled("Reserve.vy"), Contract(chain, implementation.code, proxy.address))

    def sweep() -> int:
        assert world.pay_in(100 * TOKEN) == [("Swept", ACCOUNT, 100 * TOKEN - SWEEP_FEE)]
        return world.receipt.gas

    def withdrawal(name: str, payer: Key) -> int:
        id = keccak(name.encode())
        world.request(id, 10 * TOKEN, Key(name).address)
        request_gas = world.receipt.gas
        chain.advance(DELAY)
        assert world.send("pay", id, sender=payer) == [("Paid", id)]
        return request_gas + world.receipt.gas

    world.mint(OTHER_SENDER.address, 1)
    figures = {
        "first_sweep": sweep(), "later_sweep": sweep(), "withdrawal_one_sender": withdrawal("one", SENDER),
        "withdrawal_two_senders": withdrawal("two", OTHER_SENDER),
    }
    for sender in (SENDER, OTHER_SENDER):
        world.token.send(sender, "transfer", DEPLOYER.address, world.balance(sender))
    return figures | {"withdrawal_two_empty_senders": withdrawal("empty", OTHER_SENDER)}


if __name__ == "__main__":
    with Ethrex.start(Ethrex.program() or sys.exit("matrixai-local-chain is not installed. Run deploy/chain/build.sh.")) as started:
        print(json.dumps(measure(started)))
