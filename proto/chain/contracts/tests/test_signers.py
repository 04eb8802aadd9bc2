"""The rules for changes of signers, pauses and guardians. test_faults.py also runs these functions against faulty contracts."""

from typing import Any

from evm import ZERO_ADDRESS, Key, keccak
from world import (
    ACCOUNT,
    DELAY,
    ERA,
    GUARDIANS,
    ID,
    OTHER_ID,
    OUTSIDER,
    PAID,
    SIGNERS,
    SUCCESSORS,
    TOKEN,
    VOIDED,
    World,
    addresses,
    refused,
)

NO_PROPOSAL = (), 0, 0


# Changes of signers


def test_new_signers_replace_the_old_ones_after_the_delay(world: World) -> None:
    successors, due = addresses(SUCCESSORS), world.chain.now() + DELAY
    assert world.propose(successors, 4) == [("SignersProposed", successors, 4, due)]
    assert world.reserve.view("proposal") == (successors, 4, due)
    world.chain.advance(DELAY - 1)
    with refused("not due"):
        world.send("apply_signers")
    with refused("unknown key"):
        world.request(by=SUCCESSORS)
    world.chain.advance(1)
    assert world.send("apply_signers") == [("SignersChanged", successors, 4)]
    assert (world.reserve.view("signers"), world.reserve.view("proposal")) == ((successors, 4), NO_PROPOSAL)
    with refused("no proposal"):
        world.send("apply_signers")
    with refused("too few signatures"):
        world.request(by=SUCCESSORS[:3])
    world.request(by=SUCCESSORS)


def test_former_signers_have_no_authority(world: World) -> None:
    world.propose()
    world.chain.advance(DELAY)
    world.send("apply_signers")
    for action in (world.request, world.propose, world.pause):
        with refused("unknown key"):
            action()


def test_a_proposal_must_be_as_safe_as_the_first_signers(world: World) -> None:
    successors = addresses(SUCCESSORS)
    for signers, threshold, reason in [
        (successors, 0, "invalid threshold"),
        (successors, 2, "invalid threshold"),
        (successors, 5, "invalid threshold"),
        ((), 0, "invalid threshold"),
        ((ZERO_ADDRESS, *successors), 3, "keys not ascending"),
        ((successors[0],) * 3, 3, "keys not ascending"),
        (addresses([*SUCCESSORS, GUARDIANS[0]]), 3, "signer is a guardian"),
    ]:
        with refused(reason):
            world.propose(signers, threshold)
    with refused("too few signatures"):
        world.propose(by=SIGNERS[:2])


def test_the_signatures_of_a_proposal_cover_it_and_work_once(world: World) -> None:
    proposal = addresses(SUCCESSORS), 3, ERA
    signatures = world.sign(SIGNERS[:3], "Signers", 0, *proposal)
    for other in [(addresses(SUCCESSORS[:3]), 3, ERA), (addresses(SUCCESSORS), 4, ERA), (addresses(SUCCESSORS), 3, bytes(32))]:
        with refused("unknown key"):
            world.send("propose_signers", *other, signatures)
    world.send("propose_signers", *proposal, signatures)
    world.guard("cancel_signers")
    with refused("unknown key"):
        world.send("propose_signers", *proposal, signatures)


def test_a_new_proposal_replaces_the_pending_one_and_restarts_the_delay(world: World) -> None:
    world.propose()
    world.chain.advance(DELAY)
    world.propose(addresses(SUCCESSORS[:3]))
    with refused("not due"):
        world.send("apply_signers")
    world.chain.advance(DELAY)
    assert world.send("apply_signers") == [("SignersChanged", addresses(SUCCESSORS[:3]), 3)]


# Pauses and guardians


def test_one_signer_can_stop_everything_until_the_guardians_resume(world: World) -> None:
    world.propose()
    world.make_due()
    world.mint(world.reserve.view("pay_in_address", ACCOUNT), TOKEN)
    actions: list[Any] = [
        lambda: world.send("pay", ID), lambda: world.send("sweep", ACCOUNT), lambda: world.request(OTHER_ID), lambda: world.send("apply_signers"),
        lambda: world.propose(by=SUCCESSORS), lambda: world.pause(SUCCESSORS[0]),
    ]
    assert world.pause() == [("Paused", SIGNERS[3].address)]
    for action in actions:
        with refused("paused"):
            action()
    assert world.guard("resume") == [("Resumed",)]
    for action in actions:
        action()


def test_only_a_signer_can_pause_and_its_signature_works_once(world: World) -> None:
    for stranger in (OUTSIDER, GUARDIANS[0]):
        with refused("unknown key"):
            world.pause(stranger)
    with refused("unknown key"):
        world.send("pause", (2**64, 0, bytes(32), bytes(32)))
    with refused("signature expired"):
        world.send("pause", *world.sign([SIGNERS[0]], "Pause", 0, lifetime=-1))
    signature = world.sign([SIGNERS[0]], "Pause", 0)[0]
    world.send("pause", signature)
    world.guard("resume")
    with refused("unknown key"):
        world.send("pause", signature)


def test_the_guardians_actions_need_their_threshold(world: World) -> None:
    world.propose()
    world.pause()
    for function, *arguments in [("resume",), ("cancel", [ID]), ("cancel_signers",), ("remove_signer", SIGNERS[0].address)]:
        cases: list[tuple[list[Key], str]] = [(SIGNERS, "unknown key"), (GUARDIANS[:1], "too few signatures"), (GUARDIANS[:1] * 2, "keys not ascending")]
        for holders, reason in cases:
            with refused(reason):
                world.guard(str(function), *arguments, by=holders)


def test_a_guardians_signature_approves_one_action_once(world: World) -> None:
    with refused("not paused"):
        world.guard("resume")
    world.propose()
    world.pause()
    resume = world.approve("resume")
    with refused("unknown key"):
        world.send("cancel_signers", resume)
    with refused("unknown key"):
        world.send("cancel", [ID, OTHER_ID], world.approve("cancel", [ID]))
    with refused("unknown key"):
        world.send("remove_signer", SIGNERS[0].address, world.approve("remove_signer", SIGNERS[1].address))
    world.send("resume", resume)
    world.pause()
    with refused("unknown key"):
        world.send("resume", resume)


def test_the_guardians_can_cancel_pending_and_future_withdrawals(world: World) -> None:
    paid, future = OTHER_ID, keccak(b"future")
    world.request(paid)
    world.make_due()
    world.send("pay", paid)
    world.pause()
    assert world.guard("cancel", [paid, ID, future, ID]) == [("Voided", ID, 0), ("Voided", future, 0)]
    assert [world.status(id) for id in (paid, ID, future)] == [PAID, VOIDED, VOIDED]
    world.guard("resume")
    for id in (ID, future):
        with refused("not requested"):
            world.send("pay", id)
        with refused("id already used"):
            world.request(id)
    with refused("no ids"):
        world.guard("cancel", [])
    with refused(""):
        world.guard("cancel", [ID] * 65)


def test_the_guardians_can_cancel_a_proposal(world: World) -> None:
    with refused("no proposal"):
        world.guard("cancel_signers")
    world.propose()
    assert world.guard("cancel_signers") == [("SignersCancelled",)]
    world.chain.advance(DELAY)
    with refused("no proposal"):
        world.send("apply_signers")


def test_a_removed_signer_never_returns(world: World) -> None:
    removed, others = SIGNERS[1], [SIGNERS[0], *SIGNERS[2:]]
    world.propose(addresses(SIGNERS))
    assert world.guard("remove_signer", removed.address) == [("SignerRemoved", removed.address)]
    with refused("unknown key"):
        world.request(by=SIGNERS[:3])
    with refused("unknown key"):
        world.pause(removed)
    with refused("signer was removed"):
        world.propose(addresses(SIGNERS), by=others)
    assert (world.reserve.view("signers"), world.reserve.view("proposal")) == ((addresses(others), 3), NO_PROPOSAL)
    assert world.reserve.view("removed", removed.address)
    world.request(by=others)


def test_a_removal_leaves_enough_signers(world: World) -> None:
    with refused("not a signer"):
        world.guard("remove_signer", OUTSIDER.address)
    world.guard("remove_signer", SIGNERS[3].address)
    with refused("too few signers would remain"):
        world.guard("remove_signer", SIGNERS[0].address)
    # A proposed signer can be removed even then.
    world.propose()
    world.guard("remove_signer", SUCCESSORS[0].address)
    assert (world.reserve.view("signers"), world.reserve.view("proposal")) == ((addresses(SIGNERS[:3]), 3), NO_PROPOSAL)
    with refused("signer was removed"):
        world.propose()
