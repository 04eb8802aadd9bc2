"""Keys, contracts and two chains to run them on: the EVM revm in this process, and ethrex in `matrixai-local-chain`."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

import coincurve
import pyrevm
from Crypto.Hash import keccak as keccak_module
from eth_abi import abi

CHAIN_ID = 31337
GAS_LIMIT = 10_000_000
ZERO_ADDRESS = "0x" + "00" * 20


def keccak(data: bytes) -> bytes:
    return keccak_module.new(digest_bits=256, data=data).digest()


def unhex(text: str) -> bytes:
    return bytes.fromhex(text.removeprefix("0x"))


class Key:
    """A secp256k1 key, derived from a name. Addresses are lower-case hex, so that they sort as the contract requires."""

    def __init__(self, name: str) -> None:
        self.secret = coincurve.PrivateKey(keccak(name.encode()))
        self.address = "0x" + keccak(self.secret.public_key.format(compressed=False)[1:])[12:].hex()

    def sign(self, digest: bytes) -> tuple[int, bytes, bytes]:
        """Returns v, r and s, where v is 27 or 28."""
        signature = self.secret.sign_recoverable(digest, hasher=None)
        return signature[64] + 27, signature[:32], signature[32:64]


class Reverted(Exception):
    """A call has failed. The message is the contract's reason, or empty."""


@dataclass(frozen=True)
class Log:
    address: str
    topics: list[bytes]
    data: bytes


@dataclass(frozen=True)
class Receipt:
    gas: int
    logs: list[Log]


class Chain(Protocol):
    id: int

    def now(self) -> int: ...
    def advance(self, seconds: int) -> None: ...
    def create(self, sender: Key, code: bytes) -> str: ...
    def send(self, sender: Key, to: str, data: bytes, gas: int) -> Receipt: ...
    def call(self, to: str, data: bytes) -> bytes: ...


class Revm:
    """An EVM whose clock moves only on request. Its gas figures are too low, because it keeps storage warm between transactions."""

    def __init__(self, chain_id: int = CHAIN_ID) -> None:
        self.id = chain_id
        self.evm = pyrevm.EVM(env=pyrevm.Env(cfg=pyrevm.CfgEnv(chain_id=chain_id)), spec_id="CANCUN")
        self.time = 1_800_000_000
        self.advance(0)

    def now(self) -> int:
        return self.time

    def advance(self, seconds: int) -> None:
        self.time += seconds
        self.evm.set_block_env(pyrevm.BlockEnv(number=100, timestamp=self.time, prevrandao=bytes(32), excess_blob_gas=0))

    def create(self, sender: Key, code: bytes) -> str:
        with self.translating_failures():
            return self.evm.deploy(sender.address, code, gas=GAS_LIMIT).lower()

    def send(self, sender: Key, to: str, data: bytes, gas: int) -> Receipt:
        with self.translating_failures():
            self.evm.message_call(sender.address, to, data, gas=gas)
        result = self.evm.result
        assert result is not None
        return Receipt(result.gas_used, [Log(log.address.lower(), [unhex(topic) for topic in log.topics], log.data[1]) for log in result.logs])

    def call(self, to: str, data: bytes) -> bytes:
        with self.translating_failures():
            return self.evm.message_call(ZERO_ADDRESS, to, data, gas=GAS_LIMIT, is_static=True)

    @staticmethod
    @contextmanager
    def translating_failures() -> Iterator[None]:
        try:
            yield
        except RuntimeError as error:
            if not str(error).startswith(("Revert", "Halt")):
                raise
            # The selector is that of Error(string).
            reason = re.search(r"output: 0x08c379a0(\w+)", str(error))
            raise Reverted(abi.decode(["string"], unhex(reason[1]))[0] if reason else "") from None


class Ethrex:
    """A running `matrixai-local-chain`, which builds one block for each transaction."""

    def __init__(self, description: dict[str, Any]) -> None:
        self.description = description
        self.id: int = description["chain_id"]
        self.funded: set[str] = set()

    @staticmethod
    def program() -> str | None:
        cache = os.environ.get("MATRIXAI_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "matrixai-ci"
        return shutil.which("matrixai-local-chain") or shutil.which("matrixai-local-chain", path=Path(cache) / "bin")

    @staticmethod
    @contextmanager
    def start(program: str, block_ms: int = 0) -> Iterator["Ethrex"]:
        command = [program, "run", "--exit-with-parent", "--block-ms", str(block_ms), "--wallets", "2", "--data"]
        # Leaving the block closes the chain's standard input, and waits for it to exit.
        with tempfile.TemporaryDirectory() as data, subprocess.Popen([*command, data], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            yield Ethrex(json.loads(process.stdout.readline()))

    def rpc(self, method: str, *parameters: object) -> Any:
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}).encode()
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(self.description["url"], body, timeout=120) as response:
            reply = json.load(response)
        if "error" in reply:
            raise RuntimeError(reply["error"]["message"])
        return reply["result"]

    def now(self) -> int:
        return int(self.rpc("eth_getBlockByNumber", "latest", False)["timestamp"], 16)

    def advance(self, seconds: int) -> None:
        self.rpc("local_advanceTime", seconds)

    def create(self, sender: Key, code: bytes) -> str:
        return str(self.include(self.submit(sender, "", code))["contractAddress"])

    def send(self, sender: Key, to: str, data: bytes, gas: int) -> Receipt:
        receipt = self.include(self.submit(sender, to, data, gas))
        logs = [Log(log["address"], [unhex(topic) for topic in log["topics"]], unhex(log["data"])) for log in receipt["logs"]]
        return Receipt(int(receipt["gasUsed"], 16), logs)

    def call(self, to: str, data: bytes) -> bytes:
        return unhex(self.rpc("eth_call", {"to": to, "data": "0x" + data.hex()}, "latest"))

    def submit(self, sender: Key, to: str, data: bytes, gas: int = GAS_LIMIT, tip: int = 1) -> str:
        """Sends an EIP-1559 transaction to the mempool, and returns its hash. It replaces the sender's pending transaction, if there is one."""
        if sender.address not in self.funded:
            self.rpc("local_fund", sender.address)
            self.funded.add(sender.address)
        nonce = int(self.rpc("eth_getTransactionCount", sender.address, "latest"), 16)
        fields: list[object] = [self.id, nonce, tip, tip * 10**6, gas, unhex(to), 0, data, []]
        v, r, s = sender.sign(keccak(b"\x02" + rlp(fields)))
        return str(self.rpc("eth_sendRawTransaction", "0x02" + rlp([*fields, v - 27, int.from_bytes(r), int.from_bytes(s)]).hex()))

    def include(self, transaction: str) -> Any:
        self.rpc("local_mine", 1)
        receipt = self.rpc("eth_getTransactionReceipt", transaction)
        if receipt["status"] != "0x1":
            raise Reverted("")
        return receipt


def rlp(item: object) -> bytes:
    """Encodes a number, bytes or a list of those."""

    def prefixed(offset: int, body: bytes) -> bytes:
        length = big_endian(len(body))
        return (bytes([offset + len(body)]) if len(body) < 56 else bytes([offset + 55 + len(length)]) + length) + body

    def big_endian(number: int) -> bytes:
        return number.to_bytes((number.bit_length() + 7) // 8)

    if isinstance(item, list):
        return prefixed(0xC0, b"".join(map(rlp, item)))
    data = big_endian(item) if isinstance(item, int) else item
    assert isinstance(data, bytes)
    return data if len(data) == 1 and data[0] < 0x80 else prefixed(0x80, data)


@dataclass(frozen=True)
class Code:
    """A compiled contract."""

    abi: list[dict[str, Any]]
    creation: bytes
    runtime: bytes

    def entry(self, name: str) -> dict[str, Any]:
        return next(entry for entry in self.abi if entry.get("name", entry["type"]) == name)

    def signature(self, name: str) -> str:
        return f"{name}({','.join(types(self.entry(name)['inputs']))})"

    def calldata(self, name: str, *arguments: object) -> bytes:
        return keccak(self.signature(name).encode())[:4] + abi.encode(types(self.entry(name)["inputs"]), arguments)

    def constructor_arguments(self, *arguments: object) -> bytes:
        return abi.encode(types(self.entry("constructor")["inputs"]), arguments) if arguments else b""

    def deploy(self, chain: Chain, sender: Key, *arguments: object) -> "Contract":
        return Contract(chain, self, chain.create(sender, self.creation + self.constructor_arguments(*arguments)))


@dataclass(frozen=True)
class Contract:
    chain: Chain
    code: Code
    address: str

    def send(self, sender: Key, name: str, *arguments: object, gas: int = GAS_LIMIT) -> Receipt:
        return self.chain.send(sender, self.address, self.code.calldata(name, *arguments), gas)

    def view(self, name: str, *arguments: object) -> Any:
        values = abi.decode(types(self.code.entry(name)["outputs"]), self.chain.call(self.address, self.code.calldata(name, *arguments)))
        return values[0] if len(values) == 1 else values

    def decode(self, log: Log) -> tuple[Any, ...]:
        """Returns an event's name, followed by its indexed and then its other values."""
        event = next(entry for entry in self.code.abi if entry["type"] == "event" and keccak(self.code.signature(entry["name"]).encode()) == log.topics[0])
        inputs = sorted(event["inputs"], key=lambda field: not field["indexed"])
        indexed = len(log.topics) - 1
        return event["name"], *abi.decode(types(inputs[:indexed]), b"".join(log.topics[1:])), *abi.decode(types(inputs[indexed:]), log.data)


def types(fields: list[dict[str, Any]]) -> list[str]:
    """Returns the canonical types of the fields of an ABI entry."""
    return [field["type"].replace("tuple", f"({','.join(types(field.get('components', [])))})") for field in fields]
