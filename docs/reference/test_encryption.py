"""Recomputes the known answers of the encryption formats from protocol.md §2.14 alone.

It shares no code with the Rust implementation, whose tests read the same file. HPKE follows RFC 9180 step by step.
"""

import hashlib
import hmac
import json
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import (
    X25519PrivateKey,
    X25519PublicKey,
)
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, AESGCMSIV

ANSWERS = Path(__file__).resolve().parents[2] / "proto/encryption/known_answers.json"
KEY, CLUSTER, SENDER, RECIPIENT, EPHEMERAL = (bytes([number]) * 32 for number in range(1, 6))
JOB = bytes([6]) * 20
KEM, SUITE = b"KEM\x00\x20", b"HPKE\x00\x20\x00\x01\x00\x02"


def mac(key: bytes, data: bytes) -> bytes:
    return hmac.digest(key, data, "sha256")


def derive(info: bytes) -> bytes:
    return mac(mac(b"MatrixAI/encryption/v1", KEY), info + b"\x01")


def encrypt(label: bytes, context: bytes, data: bytes) -> bytes:
    return AESGCMSIV(derive(b"data")).encrypt(bytes(12), data, label + b"\x00" + context)


def place(number: int) -> bytes:
    return JOB + number.to_bytes(8, "little")


def extract(suite: bytes, salt: bytes, label: bytes, material: bytes) -> bytes:
    return mac(salt, b"HPKE-v1" + suite + label + material)


def expand(suite: bytes, key: bytes, label: bytes, info: bytes, length: int) -> bytes:
    return mac(key, length.to_bytes(2, "big") + b"HPKE-v1" + suite + label + info + b"\x01")[:length]


def montgomery(seed: bytes) -> bytes:
    """Maps the Ed25519 public key of a seed to u = (1 + y) / (1 - y)."""
    prime, public = 2**255 - 19, Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()
    y = int.from_bytes(public, "little") % 2**255
    return ((1 + y) * pow(1 - y, -1, prime) % prime).to_bytes(32, "little")


def seal(purpose: bytes) -> bytes:
    ephemeral, sender = (X25519PrivateKey.from_private_bytes(key) for key in (EPHEMERAL, hashlib.sha512(SENDER).digest()[:32]))
    encapsulated, recipient = ephemeral.public_key().public_bytes_raw(), X25519PublicKey.from_public_bytes(montgomery(RECIPIENT))
    material = extract(KEM, b"", b"eae_prk", ephemeral.exchange(recipient) + sender.exchange(recipient))
    shared = expand(KEM, material, b"shared_secret", encapsulated + montgomery(RECIPIENT) + montgomery(SENDER), 32)
    info = b"MatrixAI/sealed-key/v1" + CLUSTER + purpose
    context = b"\x02" + extract(SUITE, b"", b"psk_id_hash", b"") + extract(SUITE, b"", b"info_hash", info)
    secret = extract(SUITE, shared, b"secret", b"")
    key, nonce = expand(SUITE, secret, b"key", context, 32), expand(SUITE, secret, b"base_nonce", context, 12)
    return encapsulated + AESGCM(key).encrypt(nonce, KEY, b"")


def digest(*parts: bytes) -> bytes:
    return hashlib.sha256(b"".join(parts)).digest()


def named(data: bytes) -> dict[str, bytes]:
    """Returns the vault, and the masked hash, the address and the stored form of an artifact with one chunk."""
    signer, mask_hash = Ed25519PrivateKey.from_private_bytes(derive(b"signer")), digest(derive(b"mask"))
    public, body = signer.public_key().public_bytes_raw(), encrypt(b"named", digest(data) + bytes(8), data)
    vault = digest(b"MatrixAI/vault/v1", public, mask_hash)[:16]
    name = Cipher(algorithms.AES(derive(b"mask")), modes.ECB()).encryptor().update(digest(data))
    signed = b"MatrixAI/named/1" + public + mask_hash + name + digest(body)
    address = digest(b"MatrixAI/named/v1", vault, name)
    return {"vault": vault, "masked_hash": name, "named_address": address, "named": signed + signer.sign(digest(signed)) + body}


def answers() -> dict[str, str]:
    head, caller = b"MatrixAI/part/1\n" + place(7), place(7) + bytes([8]) * 32
    found = {
        **named(b"hello"),
        "terms": encrypt(b"terms", b"subject", b"\x10\x01"),
        "gradient": encrypt(b"gradient", JOB + bytes([8]) * 20 + (7).to_bytes(4, "little") + (1).to_bytes(4, "little"), b"hello"),
        "input": encrypt(b"input", b"", b"hello"),
        "part": head + encrypt(b"part", head, b"hello"),
        "record": encrypt(b"record", place(7), b"\x08\x07\x3a\x05hello"),
        "stdin": encrypt(b"stdin", place(7), b"hello"),
        "stdin_end": encrypt(b"stdin-end", place(12), b""),
        "stream_caller": encrypt(b"stream-caller", caller, b""),
        "stream_answer": encrypt(b"stream-answer", caller + bytes([9]) * 32, b""),
        "sealed_job_key": seal(b"job"),
        "sealed_volume_key": seal(b"volume/home"),
    }
    return {name: value.hex() for name, value in found.items()}


def test_the_known_answers_follow_from_the_specification() -> None:
    assert json.loads(ANSWERS.read_text()) == answers()
