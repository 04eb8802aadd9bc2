"""The rules for deployment, pay-ins and withdrawals. test_faults.py also runs these functions against faulty contracts."""

import random
from typing import Any

from evm import ZERO_ADDRESS, Reverted, Revm, keccak, unhex
from world import (
    ACCOUNT,
    AMOUNT,
    CONTRACTS,
    DAILY_CAP,
    DAY,
    DELAY,
    DEPLOYER,
    ERA,
    FEE,
    GUARDIANS,
    ID,
    OTHER_ID,
    OTHER_SENDER,
    OUTSIDER,
    PAID,
    RECEIVER,
    REQUESTED,
    SENDER,
    SIGNERS,
    SWEEP_FEE,
    SWEEP_MIN,
    TOKEN,
    UNUSED,
    VOIDED,
    World,
    addresses,
    compiled,
    keys,
    refused,
)

# These are the flags of OddToken.vy.
RETURNS_NOTHING, REFUSES_WITH_FALSE, CHARGES_ONE_PERCENT, USES_MUCH_GAS = 1, 2, 4, 8
CURVE_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
TERMS = ID, ACCOUNT, RECEIVER.address, AMOUNT, ERA


# Deployment


def test_the_views_return_the_parameters(world: World) -> None:
    parameters = dict(world.parameters)
    assert world.reserve.view("signers") == (parameters.pop("signers"), parameters.pop("threshold"))
    assert {name: world.reserve.view(name) for name in parameters} == parameters
    assert [world.reserve.view(name) for name in ("first_block", "event_count", "paused", "cap_left", "proposal")] == [100, 0, False, DAILY_CAP, ((), 0, 0)]


def test_the_deployed_code_starts_with_the_committed_runtime() -> None:
    chain = Revm()
    deployed = chain.evm.get_code(World(chain, compiled("Reserve.vy")).reserve.address)
    assert deployed is not None and deployed.startswith(unhex((CONTRACTS / "reserve-runtime.bin").read_text()))


def test_the_constructor_refuses_unsafe_parameters(world: World) -> None:
    signers, guardians = addresses(SIGNERS), addresses(GUARDIANS)
    cases: list[tuple[dict[str, Any], str]] = [
        ({"threshold": 2}, "invalid threshold"),
        ({"threshold": 0}, "invalid threshold"),
        ({"threshold": 5}, "invalid threshold"),
        ({"signers": (ZERO_ADDRESS, *signers)}, "keys not ascending"),
        ({"signers": (signers[0], *signers)}, "keys not ascending"),
        ({"signers": signers[::-1]}, "keys not ascending"),
        ({"signers": addresses(keys("signer", 16))}, ""),
        ({"signers": addresses([*SIGNERS, GUARDIANS[1]])}, "signer is a guardian"),
        ({"guardian_threshold": 0}, "invalid guardian threshold"),
        ({"guardian_threshold": 4}, "invalid guardian threshold"),
        ({"guardians": (ZERO_ADDRESS, *guardians)}, "keys not ascending"),
        ({"guardians": (guardians[0], guardians[0])}, "keys not ascending"),
        ({"delay": 0}, "invalid delay"),
        ({"delay": 365 * DAY + 1}, "invalid delay"),
        ({"daily_cap": 2**64}, "invalid daily cap"),
        ({"sweep_min": SWEEP_FEE}, "invalid sweep minimum"),
        ({"sweep_min": 2**64}, "invalid sweep minimum"),
        ({"withdrawal_fee": 0}, "invalid withdrawal fee"),
        ({"withdrawal_fee": DAILY_CAP}, "invalid withdrawal fee"),
        ({"token": OUTSIDER.address}, "token is not a contract"),
    ]
    for changes, reason in cases:
        with refused(reason):
            world.code.deploy(world.chain, DEPLOYER, *(world.parameters | changes).values())


def test_the_contract_has_no_other_functions_and_cannot_replace_its_code(world: World) -> None:
    functions = {entry.get("name", entry["type"]): entry["stateMutability"] for entry in world.code.abi if entry["type"] != "event"}
    expected = ["constructor", "sweep", "request", "pay", "propose_signers", "apply_signers", "pause", "resume", "cancel", "cancel_signers", "remove_signer"]
    assert {name: kind for name, kind in functions.items() if kind != "view"} == dict.fromkeys(expected, "nonpayable")

    # The last instruction is a REVERT, and the table of selectors follows it.
    code, opcodes, position = world.code.runtime[: world.code.runtime.rindex(b"\x5f\x80\xfd")], set(), 0
    while position < len(code):
        opcodes.add(code[position])
        position += 1 + (code[position] - 0x5F if 0x60 <= code[position] <= 0x7F else 0)
    create, call, callcode, delegatecall, create2, selfdestruct = 0xF0, 0xF1, 0xF2, 0xF4, 0xF5, 0xFF
    assert opcodes & {create, call, callcode, delegatecall, create2, selfdestruct} == {call, create2}


def test_the_largest_parameters_work(world: World) -> None:
    signers, guardians, cap = keys("signer", 15), keys("guardian", 15), 2**64 - 1
    world = World(world.chain, world.code, signers=addresses(signers), threshold=15, guardians=addresses(guardians), guardian_threshold=15,
                  delay=365 * DAY, daily_cap=cap)
    world.mint(world.reserve.address, cap)
    world.request(amount=cap, by=signers)
    world.propose(addresses(keys("successor", 15)), 15, by=signers)
    assert len(world.guard("cancel", [keccak(bytes([index])) for index in range(64)], by=guardians)) == 64
    world.chain.advance(365 * DAY)
    world.send("pay", ID)
    assert world.balance(RECEIVER) == cap - FEE
    assert world.send("apply_signers") == [("SignersChanged", addresses(keys("successor", 15)), 15)]


# Pay-ins


def test_a_pay_in_address_follows_the_published_formula(world: World) -> None:
    code = unhex((CONTRACTS / "forwarder.bin").read_text()) + bytes(12) + unhex(world.token.address)
    expected = keccak(b"\xff" + unhex(world.reserve.address) + ACCOUNT + bytes(12) + keccak(code))[12:]
    assert unhex(world.reserve.view("pay_in_address", ACCOUNT)) == expected


def test_a_pay_in_address_can_be_swept_again_and_again(world: World) -> None:
    for count, amount in enumerate([5 * TOKEN, SWEEP_MIN, 7 * TOKEN + 1], 1):
        assert world.pay_in(amount) == [("Swept", ACCOUNT, amount - SWEEP_FEE)]
        assert world.balance(world.reserve.view("pay_in_address", ACCOUNT)) == 0
        assert world.balance(SENDER) == count * SWEEP_FEE
        with refused("below the sweep minimum"):
            world.send("sweep", ACCOUNT)


def test_small_amounts_accumulate_until_they_reach_the_minimum(world: World) -> None:
    with refused("below the sweep minimum"):
        world.pay_in(SWEEP_MIN - 1)
    assert world.pay_in(1) == [("Swept", ACCOUNT, SWEEP_MIN - SWEEP_FEE)]


def test_a_sweep_credits_neither_gifts_nor_other_accounts(world: World) -> None:
    world.mint(world.reserve.address, 50 * TOKEN)
    world.mint(world.reserve.view("pay_in_address", bytes(20)), 9 * TOKEN)
    assert world.pay_in(2 * TOKEN) == [("Swept", ACCOUNT, 2 * TOKEN - SWEEP_FEE)]
    assert world.send("sweep", bytes(20)) == [("Swept", bytes(20), 9 * TOKEN - SWEEP_FEE)]


def test_a_sweep_credits_only_the_amount_that_arrives(world: World) -> None:
    assert world.with_odd_token(CHARGES_ONE_PERCENT).pay_in(100 * TOKEN) == [("Swept", ACCOUNT, 99 * TOKEN - SWEEP_FEE)]


def test_an_amount_beyond_64_bits_takes_several_sweeps(world: World) -> None:
    assert world.pay_in(2**64 - 1 + TOKEN) == [("Swept", ACCOUNT, 2**64 - 1 - SWEEP_FEE)]
    assert world.send("sweep", ACCOUNT) == [("Swept", ACCOUNT, TOKEN - SWEEP_FEE)]


def test_a_sweep_may_be_free(world: World) -> None:
    world = World(world.chain, world.code, sweep_fee=0)
    world.block(SENDER.address)
    assert world.pay_in(TOKEN) == [("Swept", ACCOUNT, TOKEN)]


def test_only_the_reserve_can_take_tokens_from_a_pay_in_address(world: World) -> None:
    source = world.reserve.view("pay_in_address", ACCOUNT)
    world.pay_in(TOKEN)
    world.mint(source, TOKEN)
    with refused(""):
        world.token.send(SENDER, "transferFrom", source, SENDER.address, 1)
    with refused(""):
        world.chain.send(SENDER, source, world.token.code.calldata("approve", SENDER.address, 1), 100_000)


def test_a_refused_sweep_only_delays_the_tokens(world: World) -> None:
    world = world.with_odd_token(REFUSES_WITH_FALSE)
    source = world.reserve.view("pay_in_address", ACCOUNT)
    world.mint(source, TOKEN)
    for blocked, reason in [(source, "token refused the sweep"), (SENDER.address, "token refused the fee")]:
        world.block(blocked)
        with refused(reason):
            world.send("sweep", ACCOUNT)
        world.block(blocked, False)
    assert world.send("sweep", ACCOUNT) == [("Swept", ACCOUNT, TOKEN - SWEEP_FEE)]


# Signatures


def test_a_request_needs_the_threshold_of_signers(world: World) -> None:
    for count in (2, 0):
        with refused("too few signatures"):
            world.request(by=SIGNERS[:count])
    world.request(by=SIGNERS[1:])
    world.request(OTHER_ID, by=SIGNERS)


def test_only_signers_count(world: World) -> None:
    for stranger in (OUTSIDER, GUARDIANS[0]):
        with refused("unknown key"):
            world.request(by=sorted([*SIGNERS[:2], stranger], key=lambda key: key.address))
    with refused("unknown key"):
        world.send("request", *TERMS, [(2**64, 0, bytes(32), bytes(32))] * 3)


def test_a_signer_counts_once(world: World) -> None:
    first, second, third = world.sign(SIGNERS[:3], "Withdrawal", *TERMS)
    expires, v, r, s = second
    malleated = expires, 55 - v, r, (CURVE_ORDER - int.from_bytes(s)).to_bytes(32)
    renewed = world.sign([SIGNERS[1]], "Withdrawal", *TERMS, lifetime=1)[0]
    for signatures in ([first] * 3, [first, second, malleated], [first, second, renewed], [first, third, second]):
        with refused("keys not ascending"):
            world.send("request", *TERMS, signatures)


def test_a_signature_covers_every_term(world: World) -> None:
    signatures = world.sign(SIGNERS[:3], "Withdrawal", *TERMS)
    for index, other in enumerate([OTHER_ID, bytes(20), OUTSIDER.address, AMOUNT + 1, bytes(32)]):
        with refused("unknown key"):
            world.send("request", *TERMS[:index], other, *TERMS[index + 1 :], signatures)
    with refused("unknown key"):
        world.send("request", *TERMS, [(expires + 1, v, r, s) for expires, v, r, s in signatures])
    world.send("request", *TERMS, signatures)


def test_a_signature_is_valid_for_one_contract_on_one_chain(world: World) -> None:
    signatures = world.sign(SIGNERS[:3], "Withdrawal", *TERMS)
    on_other_chain, other_contract = World(Revm(chain_id=1), world.code), World(world.chain, world.code, world.token)
    assert on_other_chain.reserve.address == world.reserve.address
    for other in (on_other_chain, other_contract):
        with refused("unknown key"):
            other.send("request", *TERMS, signatures)
    world.send("request", *TERMS, signatures)


def test_each_signature_has_its_own_expiry(world: World) -> None:
    lasting = world.sign(SIGNERS[:2], "Withdrawal", *TERMS)
    expired, last_second = (world.sign([SIGNERS[2]], "Withdrawal", *TERMS, lifetime=lifetime) for lifetime in (59, 60))
    world.chain.advance(60)
    with refused("signature expired"):
        world.send("request", *TERMS, lasting + expired)
    world.send("request", *TERMS, lasting + last_second)


# Withdrawals


def test_a_withdrawal_is_paid_after_the_delay(world: World) -> None:
    world.pay_in(100 * TOKEN)
    due = world.chain.now() + DELAY
    assert world.status() == UNUSED
    assert world.request() == [("Requested", *TERMS, due)]
    assert world.reserve.view("withdrawal", ID) == (REQUESTED, RECEIVER.address, AMOUNT, due)
    world.chain.advance(DELAY - 1)
    with refused("not due"):
        world.send("pay", ID)
    world.chain.advance(1)
    assert world.send("pay", ID) == [("Paid", ID)]
    assert world.reserve.view("withdrawal", ID) == (PAID, ZERO_ADDRESS, 0, 0)
    assert (world.balance(RECEIVER), world.balance(SENDER)) == (AMOUNT - FEE, SWEEP_FEE + FEE)


def test_an_id_is_used_once(world: World) -> None:
    world.make_due()
    world.send("pay", ID)
    world.request(OTHER_ID)
    for id in (ID, OTHER_ID):
        for amount in (AMOUNT, TOKEN):
            with refused("id already used"):
                world.request(id, amount)
    for id in (ID, bytes(32)):
        with refused("not requested"):
            world.send("pay", id)


def test_an_amount_exceeds_the_fee_and_fits_in_a_day(world: World) -> None:
    for amount in (FEE, 0, DAILY_CAP + 1, 2**96 + TOKEN):
        with refused("invalid amount"):
            world.request(amount=amount)
    world.request(amount=FEE + 1)
    world.request(OTHER_ID, DAILY_CAP)


def test_the_payments_of_a_day_stay_within_the_cap(world: World) -> None:
    world.pay_in(10 * DAILY_CAP)
    ids = [keccak(bytes([index])) for index in range(4)]
    for id, amount in zip(ids, [DAILY_CAP - TOKEN, TOKEN + 1, TOKEN, DAILY_CAP], strict=True):
        world.request(id, amount)
    # Days without payments do not add to a later day's cap.
    world.chain.advance(3 * DAY - world.chain.now() % DAY)
    world.send("pay", ids[0])
    with refused("above the daily cap"):
        world.send("pay", ids[1])
    world.send("pay", ids[2])
    world.chain.advance(DAY - 1)
    assert world.reserve.view("cap_left") == 0
    world.chain.advance(1)
    assert world.reserve.view("cap_left") == DAILY_CAP
    world.send("pay", ids[3])


def test_the_requester_and_the_payer_share_the_fee(world: World) -> None:
    world.make_due()
    world.send("pay", ID, sender=OTHER_SENDER)
    assert (world.balance(SENDER) - SWEEP_FEE, world.balance(OTHER_SENDER)) == (FEE // 2, FEE // 2 + 1)


def test_a_blocked_requester_forfeits_its_share(world: World) -> None:
    world.make_due()
    world.block(SENDER.address)
    assert world.send("pay", ID, sender=OTHER_SENDER) == [("Paid", ID)]
    assert world.balance(OTHER_SENDER) == FEE


def test_a_refused_receiver_voids_the_withdrawal_for_ever(world: World) -> None:
    for case in (world, world.with_odd_token(REFUSES_WITH_FALSE), world.with_odd_token(RETURNS_NOTHING)):
        case.make_due()
        case.block(RECEIVER.address)
        assert case.send("pay", ID) == [("Voided", ID, FEE)]
        assert (case.status(), case.reserve.view("cap_left")) == (VOIDED, DAILY_CAP - FEE)
        case.block(RECEIVER.address, False)
        with refused("not requested"):
            case.send("pay", ID)
        with refused("id already used"):
            case.request()


def test_a_receiver_that_would_lose_the_tokens_voids_the_withdrawal(world: World) -> None:
    world.pay_in(DAILY_CAP)
    for receiver in (ZERO_ADDRESS, world.reserve.address, world.token.address):
        id = keccak(unhex(receiver))
        world.request(id, receiver=receiver)
        world.chain.advance(DELAY)
        assert world.send("pay", id) == [("Voided", id, FEE)]


def test_a_failure_that_is_not_the_receivers_voids_nothing(world: World) -> None:
    world.make_due()
    for control, *subject in [("set_paused",), ("set_blocked", world.reserve.address), ("set_blocked", SENDER.address)]:
        world.token.send(DEPLOYER, control, *subject, True)
        with refused("token refused the fee"):
            world.send("pay", ID)
        world.token.send(DEPLOYER, control, *subject, False)
    assert world.send("pay", ID) == [("Paid", ID)]


def test_a_shortfall_voids_nothing(world: World) -> None:
    world.request()
    world.chain.advance(DELAY)
    world.mint(world.reserve.address, AMOUNT // 2)
    with refused("insufficient reserve"):
        world.send("pay", ID)
    world.mint(world.reserve.address, AMOUNT // 2)
    assert world.send("pay", ID) == [("Paid", ID)]


def test_a_caller_cannot_void_a_withdrawal_by_supplying_little_gas(world: World) -> None:
    world = world.with_odd_token()
    world.make_due()
    world.token.send(DEPLOYER, "set_quirks", USES_MUCH_GAS)
    reasons = set()
    for gas in range(30_000, 3_000_000, 20_000):
        try:
            assert world.send("pay", ID, gas=gas) == [("Paid", ID)]
            break
        except Reverted as error:
            reasons.add(str(error))
    assert world.status() == PAID and "too little gas" in reasons


def test_a_token_may_return_nothing(world: World) -> None:
    world = world.with_odd_token(RETURNS_NOTHING)
    world.make_due()
    assert world.send("pay", ID, sender=OTHER_SENDER) == [("Paid", ID)]
    assert world.balance(RECEIVER) == AMOUNT - FEE


def test_a_token_cannot_reenter(world: World) -> None:
    world = world.with_odd_token()
    world.make_due()
    other_account = bytes(20)
    for account in (ACCOUNT, other_account):
        world.mint(world.reserve.view("pay_in_address", account), 5 * TOKEN)
    for outer, inner in [(("pay", ID), ("pay", ID)), (("sweep", ACCOUNT), ("sweep", other_account))]:
        world.token.send(DEPLOYER, "set_callback", world.code.calldata(*inner))
        assert len(world.send(*outer)) == 1
        assert world.token.view("callback_outcome") == "reverted"


# All rules together


def test_random_histories_keep_the_invariants(world: World) -> None:
    """`World.send` checks the numbers of the events and the balance. This test adds the rules that span transactions."""
    generator = random.Random(1)
    due: dict[bytes, int] = {}
    closed: set[bytes] = set()
    paid_on_day: dict[int, int] = {}
    kinds = set()
    for step in range(600):
        id, sender = keccak((step // 10 + generator.randrange(6)).to_bytes(2)), generator.choice([SENDER, OTHER_SENDER])
        amount = generator.randrange(DAILY_CAP // 2)
        action = generator.choices(["sweep", "request", "pay", "cancel", "pause", "resume", "block", "wait"], [3, 6, 12, 1, 1, 6, 1, 6])[0]
        was_paused, before, now = world.reserve.view("paused"), world.balance(world.reserve.address), world.chain.now()
        events = []
        try:
            match action:
                case "sweep":
                    events = world.pay_in(amount, id[:20])
                case "request":
                    events = world.request(id, amount)
                case "pay":
                    events = world.send("pay", id, sender=sender)
                case "cancel":
                    events = world.guard("cancel", [id])
                case "pause":
                    events = world.pause()
                case "resume":
                    events = world.guard("resume")
                case "block":
                    world.block(RECEIVER.address, generator.random() < 0.3)
                case "wait":
                    world.chain.advance(generator.choice([DELAY // 2, DELAY, DAY // 8]))
        except Reverted:
            assert world.balance(world.reserve.address) == before
        left = max(0, before - world.balance(world.reserve.address))
        paid_on_day[now // DAY] = paid_on_day.get(now // DAY, 0) + left
        assert paid_on_day[now // DAY] <= DAILY_CAP
        assert left == 0 or (not was_paused and now >= due[id])
        for kind, *_ in events:
            kinds.add(kind)
            if kind == "Requested":
                assert id not in due and id not in closed
                due[id] = now + DELAY
            elif kind in ("Paid", "Voided"):
                assert id not in closed
                closed.add(id)
    assert kinds == {"Swept", "Requested", "Paid", "Voided", "Paused", "Resumed"}
