"""Plants the classic faults of bridges in the contract's source, and checks that a test of its rules detects each of them.

A fault counts as detected only if the test passes without it and fails an assertion with it, so a contract that merely refuses honest calls does
not count. Each fault costs a compilation, so only the first fault of each class is planted unless MATRIXAI_TEST_FULL_CAMPAIGNS is set.
"""

import os
from collections.abc import Callable
from typing import NamedTuple

import pytest
import test_reserve as reserve
import test_signers as signers
from evm import CHAIN_ID, Revm, keccak, rlp, unhex
from world import CONTRACTS, DEPLOYER, ID, World, to_code


class Fault(NamedTuple):
    name: str
    correct: str
    faulty: str
    detected_by: Callable[[World], None]


def without(name: str, statement: str, detected_by: Callable[[World], None]) -> Fault:
    """Returns a fault that disables the rest of a line, from the given text on."""
    return Fault(name, statement, "pass  # ", detected_by)


def unpaused(function: str, next_line: str) -> Fault:
    return Fault(f"a pause does not stop {function}", f'assert not self.paused, "paused"\n    {next_line}', next_line,
                 signers.test_one_signer_can_stop_everything_until_the_guardians_resume)


# The deployer creates the token first and the reserve second.
RESERVE_ADDRESS = int.from_bytes(keccak(rlp([unhex(DEPLOYER.address), 1]))[12:])
ARBITRARY_CALL = "@external\ndef execute(target: address, data: Bytes[256]):\n    raw_call(target, data{})\n\n# Views"
SURFACE = reserve.test_the_contract_has_no_other_functions_and_cannot_replace_its_code

FAULTS = {
    "one party holds a quorum of keys": [
        Fault("two signatures can be a quorum", "THRESHOLD_MIN: constant(uint256) = 3", "THRESHOLD_MIN: constant(uint256) = 2",
              reserve.test_the_constructor_refuses_unsafe_parameters),
        without("a signer can be a guardian", "assert signer not in guardian_keys", reserve.test_the_constructor_refuses_unsafe_parameters),
    ],
    "an upgrade leaves a zero threshold or a trusted zero": [
        without("a proposal is not validated", "self._check_signers(signers, threshold)", signers.test_a_proposal_must_be_as_safe_as_the_first_signers),
        without("the first signers are not validated", "self._check_signers(_signers, _threshold)", reserve.test_the_constructor_refuses_unsafe_parameters),
        Fault("the zero address can be a key", "> previous,", "> previous or previous == 0,", reserve.test_the_constructor_refuses_unsafe_parameters),
        Fault("the code can be replaced", "# Views", ARBITRARY_CALL.format(", is_delegate_call=True"), SURFACE),
    ],
    "the signature check can be bypassed": [
        without("one signer counts several times", "self._check_ascending(signed)", reserve.test_a_signer_counts_once),
        without("any key counts", "assert key in keys", reserve.test_only_signers_count),
        Fault("one signature is missing", "len(signatures) >= threshold", "len(signatures) + 1 >= threshold",
              reserve.test_a_request_needs_the_threshold_of_signers),
        Fault("the chain is not signed", "chain.id", f"convert({CHAIN_ID}, uint256)", reserve.test_a_signature_is_valid_for_one_contract_on_one_chain),
        Fault("the contract is not signed", "chain.id, self", f"chain.id, convert({RESERVE_ADDRESS}, uint256)",
              reserve.test_a_signature_is_valid_for_one_contract_on_one_chain),
        Fault("the id is not signed", "WITHDRAWAL_TYPE, id,", f"WITHDRAWAL_TYPE, 0x{ID.hex()},", reserve.test_a_signature_covers_every_term),
        without("a proposal can be replayed", "self.signers_nonce += 1", signers.test_the_signatures_of_a_proposal_cover_it_and_work_once),
        without("a pause can be replayed", "self.pause_nonce += 1", signers.test_only_a_signer_can_pause_and_its_signature_works_once),
        without("a guardians' action can be replayed", "self.guardian_nonce += 1", signers.test_a_guardians_signature_approves_one_action_once),
    ],
    "the bridge makes arbitrary calls": [
        Fault("a function forwards any call", "# Views", ARBITRARY_CALL.format(""), SURFACE),
    ],
    "a pay-in is credited wrongly or twice": [
        Fault("the amount sent is credited", "min(staticcall token.balanceOf(self) - before, waiting)", "waiting",
              reserve.test_a_sweep_credits_only_the_amount_that_arrives),
        Fault("the fee is credited too", "amount=arrived - sweep_fee", "amount=arrived", reserve.test_a_pay_in_address_can_be_swept_again_and_again),
        Fault("two events share a number", "Swept(number=self._next_event()", "Swept(number=self.event_count",
              reserve.test_a_pay_in_address_can_be_swept_again_and_again),
    ],
    "an unknown bug drains everything": [
        without("there is no daily cap", "assert amount <= self._cap_left()", reserve.test_the_payments_of_a_day_stay_within_the_cap),
        without("a withdrawal has no delay", "assert block.timestamp >= self._number(self.requests[id])", reserve.test_a_withdrawal_is_paid_after_the_delay),
        without("a proposal has no delay", "assert block.timestamp >= self.proposed_due", signers.test_new_signers_replace_the_old_ones_after_the_delay),
        unpaused("payments", "assert self._status(id) == REQUESTED"),
        unpaused("changes of signers", "assert len(self.proposed_signers) > 0"),
        Fault("the signers can act as guardians", "signatures, guardian_keys, guardian_threshold", "signatures, self.current_signers, guardian_threshold",
              signers.test_the_guardians_actions_need_their_threshold),
        Fault("a token can re-enter", "# pragma nonreentrancy on", "", reserve.test_a_token_cannot_reenter),
        without("a caller can feign a refusal", "assert msg.gas > gas_before // 2", reserve.test_a_caller_cannot_void_a_withdrawal_by_supplying_little_gas),
        without("a shortfall voids withdrawals", "assert amount <= staticcall token.balanceOf(self)", reserve.test_a_shortfall_voids_nothing),
        Fault("a token's False is ignored", "success and (len(reply) == 0 or abi_decode(reply, bool))", "success",
              reserve.test_a_refused_receiver_voids_the_withdrawal_for_ever),
    ],
    "a restored snapshot forgets a paid withdrawal": [
        Fault("a paid id can be requested again", "assert self.requests[id] == 0", "assert self.payments[id] == 0", reserve.test_an_id_is_used_once),
        without("signatures do not expire", "assert block.timestamp <= signature.expires", reserve.test_each_signature_has_its_own_expiry),
    ],
    "removed coordinators still sign": [
        without("a handover keeps the old signers", "self.current_signers = self.proposed_signers", signers.test_former_signers_have_no_authority),
        without("a removal keeps the signer", "self.current_signers = remaining", signers.test_a_removed_signer_never_returns),
        without("a removed signer can be proposed", "assert not self.removed[signer]", signers.test_a_removed_signer_never_returns),
    ],
}

PLANTED = [fault for faults in FAULTS.values() for fault in (faults if os.environ.get("MATRIXAI_TEST_FULL_CAMPAIGNS") else faults[:1])]
# The optimiser would take more than half of the time.
SOURCE = "# pragma optimize none\n" + (CONTRACTS / "Reserve.vy").read_text()


def test_every_fault_matches_one_place_in_the_source() -> None:
    assert [fault.name for faults in FAULTS.values() for fault in faults if SOURCE.count(fault.correct) != 1] == []


@pytest.mark.parametrize("fault", PLANTED, ids=lambda fault: fault.name)
def test_a_planted_fault_is_detected(fault: Fault) -> None:
    fault.detected_by(World(Revm(), to_code(SOURCE)))
    world = World(Revm(), to_code(SOURCE.replace(fault.correct, fault.faulty)))
    with pytest.raises(AssertionError):
        fault.detected_by(world)
