"""A deployed reserve with its token and keys. Every transaction through it also checks the invariants on which the ledger relies."""

import functools
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from build import compile_source
from eth_abi import abi
from evm import GAS_LIMIT, Chain, Code, Contract, Key, Receipt, Reverted, keccak, unhex

CONTRACTS = Path(__file__).parent.parent

TOKEN = 10**6
DAY = 86_400
DELAY = 600
DAILY_CAP = 1_000 * TOKEN
SWEEP_FEE = 100_000
SWEEP_MIN = TOKEN
# The fee is odd, so that its two shares differ.
FEE = 200_001
AMOUNT = 40 * TOKEN

UNUSED, REQUESTED, PAID, VOIDED = range(4)


def keys(name: str, count: int) -> list[Key]:
    return sorted((Key(f"{name} {index}") for index in range(count)), key=lambda key: key.address)


def addresses(holders: Sequence[Key]) -> tuple[str, ...]:
    return tuple(sorted(key.address for key in holders))


SIGNERS, SUCCESSORS, GUARDIANS = keys("signer", 4), keys("successor", 4), keys("guardian", 3)
DEPLOYER, SENDER, OTHER_SENDER, RECEIVER, OUTSIDER = map(Key, ["deployer", "sender", "other sender", "receiver", "outsider"])
ACCOUNT = bytes(range(1, 21))
ID, OTHER_ID, ERA = keccak(b"id"), keccak(b"other id"), keccak(b"era")

MESSAGE_TYPES = {
    "Withdrawal": "bytes32 id,bytes20 account,address receiver,uint256 amount,bytes32 era,uint256 expires",
    "Signers": "uint256 nonce,address[] signers,uint256 threshold,bytes32 era,uint256 expires",
    "Pause": "uint256 nonce,uint256 expires",
    "Resume": "uint256 nonce,uint256 expires",
    "Cancel": "uint256 nonce,bytes32[] ids,uint256 expires",
    "CancelSigners": "uint256 nonce,uint256 expires",
    "RemoveSigner": "uint256 nonce,address signer,uint256 expires",
    "EIP712Domain": "string name,string version,uint256 chainId,address verifyingContract",
}

Signature = tuple[int, int, bytes, bytes]
Event = tuple[Any, ...]


def hash_struct(name: str, values: Sequence[Any]) -> bytes:
    """Implements hashStruct of EIP-712."""
    encoded = keccak(f"{name}({MESSAGE_TYPES[name]})".encode())
    for member, value in zip(MESSAGE_TYPES[name].split(","), values, strict=True):
        kind = member.split()[0]
        if kind == "string":
            encoded += keccak(value.encode())
        elif kind.endswith("[]"):
            encoded += keccak(abi.encode([kind[:-2]] * len(value), value))
        else:
            encoded += abi.encode([kind], [value])
    return keccak(encoded)


def to_code(source: str) -> Code:
    output = compile_source(source)
    return Code(output["abi"], unhex(output["bytecode"]), unhex(output["bytecode_runtime"]))


@functools.cache
def compiled(path: str) -> Code:
    return to_code((CONTRACTS / path).read_text())


@contextmanager
def refused(reason: str) -> Iterator[None]:
    """Expects a revert. A call that succeeds raises AssertionError, and a call that reverts for another reason raises Reverted."""
    try:
        yield
    except Reverted as error:
        if str(error) != reason:
            raise
    else:
        raise AssertionError(f"the contract accepted a call that it must refuse with {reason!r}")


class World:
    def __init__(self, chain: Chain, code: Code, token: Contract | None = None, **changes: object) -> None:
        """Deploys a reserve, and a test token unless one is given. `changes` replace arguments of the constructor."""
        self.chain = chain
        self.code = code
        self.token = token or compiled("TestToken.vy").deploy(chain, DEPLOYER)
        self.parameters: dict[str, Any] = {
            "token": self.token.address, "signers": addresses(SIGNERS), "threshold": 3, "guardians": addresses(GUARDIANS), "guardian_threshold": 2,
            "delay": DELAY, "daily_cap": DAILY_CAP, "sweep_fee": SWEEP_FEE, "sweep_min": SWEEP_MIN, "withdrawal_fee": FEE,
        } | changes
        self.reserve = code.deploy(chain, DEPLOYER, *self.parameters.values())
        self.receipt = Receipt(0, [])
        self.event_count = 0
        self.requested: dict[bytes, int] = {}

    def with_odd_token(self, quirks: int = 0) -> "World":
        token = compiled("tests/OddToken.vy").deploy(self.chain, DEPLOYER)
        token.send(DEPLOYER, "set_quirks", quirks)
        return World(self.chain, self.code, token)

    def send(self, name: str, *arguments: object, sender: Key = SENDER, gas: int = GAS_LIMIT) -> list[Event]:
        """Calls the reserve and returns its events without their numbers, after checking that they have no gaps and explain its balance."""
        expected_balance = self.balance(self.reserve.address)
        self.receipt = self.reserve.send(sender, name, *arguments, gas=gas)
        events = []
        for kind, number, *values in (self.reserve.decode(log) for log in self.receipt.logs if log.address == self.reserve.address):
            self.event_count += 1
            assert number == self.event_count
            events.append((kind, *values))
            match kind:
                case "Swept":
                    expected_balance += values[1]
                case "Requested":
                    self.requested[values[0]] = values[3]
                case "Paid":
                    assert values[0] in self.requested
                    expected_balance -= self.requested.pop(values[0])
                case "Voided":
                    self.requested.pop(values[0], None)
                    expected_balance -= values[1]
        assert self.reserve.view("event_count") == self.event_count
        assert self.balance(self.reserve.address) == expected_balance
        return events

    def balance(self, holder: str | Key) -> int:
        return int(self.token.view("balanceOf", holder if isinstance(holder, str) else holder.address))

    def mint(self, holder: str, amount: int) -> None:
        self.token.send(DEPLOYER, "mint", holder, amount)

    def block(self, holder: str, blocked: bool = True) -> None:
        self.token.send(DEPLOYER, "set_blocked", holder, blocked)

    def pay_in(self, amount: int, account: bytes = ACCOUNT) -> list[Event]:
        self.mint(self.reserve.view("pay_in_address", account), amount)
        return self.send("sweep", account)

    def digest(self, name: str, *values: object) -> bytes:
        domain = hash_struct("EIP712Domain", ["MatrixAI Reserve", "1", self.chain.id, self.reserve.address])
        return keccak(b"\x19\x01" + domain + hash_struct(name, values))

    def sign(self, holders: Sequence[Key], name: str, *values: object, lifetime: int = 30 * DAY) -> list[Signature]:
        """Returns signatures in the order of `holders`."""
        expires = self.chain.now() + lifetime
        return [(expires, *key.sign(self.digest(name, *values, expires))) for key in holders]

    def request(self, id: bytes = ID, amount: int = AMOUNT, receiver: str = RECEIVER.address, by: Sequence[Key] = SIGNERS[:3]) -> list[Event]:
        terms = id, ACCOUNT, receiver, amount, ERA
        return self.send("request", *terms, self.sign(by, "Withdrawal", *terms))

    def make_due(self, receiver: str = RECEIVER.address) -> None:
        """Funds the reserve, requests the withdrawal ID and waits for its delay."""
        self.pay_in(10 * DAILY_CAP)
        self.request(receiver=receiver)
        self.chain.advance(DELAY)

    def status(self, id: bytes = ID) -> int:
        return int(self.reserve.view("withdrawal", id)[0])

    def propose(self, signers: Sequence[str] = addresses(SUCCESSORS), threshold: int = 3, by: Sequence[Key] = SIGNERS[:3]) -> list[Event]:
        signatures = self.sign(by, "Signers", self.reserve.view("signers_nonce"), signers, threshold, ERA)
        return self.send("propose_signers", signers, threshold, ERA, signatures)

    def pause(self, by: Key = SIGNERS[3]) -> list[Event]:
        return self.send("pause", *self.sign([by], "Pause", self.reserve.view("pause_nonce")))

    def approve(self, function: str, *arguments: object, by: Sequence[Key] = GUARDIANS[:2]) -> list[Signature]:
        """Returns the signatures for a guardians' function."""
        return self.sign(by, function.title().replace("_", ""), self.reserve.view("guardian_nonce"), *arguments)

    def guard(self, function: str, *arguments: object, by: Sequence[Key] = GUARDIANS[:2]) -> list[Event]:
        return self.send(function, *arguments, self.approve(function, *arguments, by=by))
