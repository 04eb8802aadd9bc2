"""Measures the gas of the reserve's transactions on ethrex, and prints it as a JSON object.

    deploy/chain/build.sh && PYTHONPATH=proto/chain/contracts python3 proto/chain/contracts/tests/gas.py

The token is the test token behind a proxy, because USDC is behind one too. Three of four signers sign. In the worst cases, every address that
receives tokens had none before, the sweep is the contract's first transaction, and different senders request and pay. In the typical cases, the
pay-in address has been swept before, and one sender that already has tokens does everything. The receiver is new in both.
"""

import json
import sys

from evm import Contract, Ethrex, Key
from world import (
    ACCOUNT,
    DELAY,
    DEPLOYER,
    ID,
    OTHER_ID,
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

    def withdrawal(id: bytes, payer: Key) -> int:
        world.request(id, receiver=Key(id.hex()).address)
        request_gas = world.receipt.gas
        chain.advance(DELAY)
        assert world.send("pay", id, sender=payer) == [("Paid", id)]
        return request_gas + world.receipt.gas

    figures = {"sweep_worst": sweep(), "sweep_typical": sweep(), "withdrawal_typical": withdrawal(ID, SENDER)}
    world.token.send(SENDER, "transfer", DEPLOYER.address, world.balance(SENDER))
    return figures | {"withdrawal_worst": withdrawal(OTHER_ID, OTHER_SENDER)}


if __name__ == "__main__":
    with Ethrex.start(Ethrex.program() or sys.exit("matrixai-local-chain is not installed. Run deploy/chain/build.sh.")) as started:
        print(json.dumps(measure(started)))
