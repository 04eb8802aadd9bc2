"""Plays every function of the reserve once, and describes the calls for the tests of other implementations.

`PYTHONPATH=. python tests/known_answers.py` rewrites known-answers.json.
"""

import json
from collections.abc import Sequence
from typing import Any

from evm import GAS_LIMIT, Key, Revm
from world import (
    ACCOUNT,
    CONTRACTS,
    DAY,
    DELAY,
    GUARDIANS,
    ID,
    OTHER_ID,
    RECEIVER,
    SENDER,
    SIGNERS,
    SUCCESSORS,
    TOKEN,
    Event,
    Signature,
    World,
    compiled,
)

PATH = CONTRACTS / "known-answers.json"


class RecordingWorld(World):
    def __init__(self) -> None:
        super().__init__(Revm(), compiled("Reserve.vy"))
        self.calls: list[dict[str, Any]] = []
        self.signed: dict[str, Any] = {}

    def sign(self, holders: Sequence[Key], name: str, *values: object, lifetime: int = 30 * DAY) -> list[Signature]:
        signatures = super().sign(holders, name, *values, lifetime=lifetime)
        expires = signatures[0][0]
        by_signer = {key.address: r + s + bytes([v]) for key, (_, v, r, s) in zip(holders, signatures, strict=True)}
        message = {"type": name, "values": values, "expires": expires, "digest": self.digest(name, *values, expires), "signatures": by_signer}
        self.signed = {"message": message}
        return signatures

    def send(self, name: str, *arguments: object, sender: Key = SENDER, gas: int = GAS_LIMIT) -> list[Event]:
        events = super().send(name, *arguments, sender=sender, gas=gas)
        logs = [{"event": self.reserve.decode(log), "topics": log.topics, "data": log.data} for log in self.receipt.logs if log.address == self.reserve.address]
        self.calls.append({"function": name, "time": self.chain.now(), **self.signed, "calldata": self.code.calldata(name, *arguments), "logs": logs})
        self.signed = {}
        return events

    def describe_view(self, name: str, *arguments: object) -> dict[str, Any]:
        calldata = self.code.calldata(name, *arguments)
        return {"function": name, "calldata": calldata, "returns": self.chain.call(self.reserve.address, calldata), "value": self.reserve.view(name, *arguments)}


def known_answers() -> str:
    world = RecordingWorld()
    world.pay_in(100 * TOKEN)
    world.request()
    world.propose()
    arguments: dict[str, list[object]] = {"withdrawal": [ID], "pay_in_address": [ACCOUNT], "removed": [RECEIVER.address]}
    views = [world.describe_view(entry["name"], *arguments.get(entry["name"], [])) for entry in world.code.abi if entry.get("stateMutability") == "view"]
    world.guard("cancel_signers")
    world.propose()
    world.pause()
    world.guard("cancel", [OTHER_ID, bytes(32)])
    world.guard("resume")
    world.chain.advance(DELAY)
    world.send("pay", ID)
    world.send("apply_signers")
    world.guard("remove_signer", SUCCESSORS[0].address)
    answers = {
        "chain_id": world.chain.id,
        "contract": world.reserve.address,
        "parameters": world.parameters,
        "constructor_arguments": world.code.constructor_arguments(*world.parameters.values()),
        "secret_keys": {key.address: key.secret.secret for key in [*SIGNERS, *GUARDIANS]},
        "account": ACCOUNT,
        "pay_in_address": world.reserve.view("pay_in_address", ACCOUNT),
        "calls": world.calls,
        "views_after_three_calls": views,
    }
    return json.dumps(answers, indent=1, default=lambda data: "0x" + data.hex()) + "\n"


if __name__ == "__main__":
    PATH.write_text(known_answers())
