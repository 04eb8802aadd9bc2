# pragma version 0.4.3
# pragma evm-version cancun
# pragma nonreentrancy on
"""
@title MatrixAI reserve contract
@license Apache-2.0
@notice This contract holds the tokens that back a MatrixAI network. It has not been audited.
@dev The contract has no owner and cannot be upgraded. Anybody may call any function, because all
     authority comes from EIP-712 signatures. The signers, which are the coordinators, request
     withdrawals and propose their successors, and both take effect after a delay. The guardians
     hold offline keys. They can cancel both during the delay, but they cannot move tokens.

     The ledger follows the contract through its events, which are numbered without gaps.
     docs/reference/reserve-contract.md describes the interface and its limits.
"""

from ethereum.ercs import IERC20


# Each signature has its own expiry, so the signers do not have to agree on one.
struct Signature:
    expires: uint256
    v: uint8
    r: bytes32
    s: bytes32


event Swept:
    number: indexed(uint256)
    account: indexed(bytes20)
    amount: uint256

event Requested:
    number: indexed(uint256)
    id: indexed(bytes32)
    account: bytes20
    receiver: address
    amount: uint256
    era: bytes32
    due: uint256

event Paid:
    number: indexed(uint256)
    id: indexed(bytes32)

event Voided:
    number: indexed(uint256)
    id: indexed(bytes32)
    fee: uint256

event SignersProposed:
    number: indexed(uint256)
    signers: DynArray[address, KEYS_MAX]
    threshold: uint256
    due: uint256

event SignersChanged:
    number: indexed(uint256)
    signers: DynArray[address, KEYS_MAX]
    threshold: uint256

event SignersCancelled:
    number: indexed(uint256)

event SignerRemoved:
    number: indexed(uint256)
    signer: address

event Paused:
    number: indexed(uint256)
    signer: address

event Resumed:
    number: indexed(uint256)


KEYS_MAX: constant(uint256) = 15
THRESHOLD_MIN: constant(uint256) = 3
CANCEL_IDS_MAX: constant(uint256) = 64
DAY: constant(uint256) = 86400
DELAY_MAX: constant(uint256) = 365 * DAY
# The ledger stores the amounts of events in 64 bits.
AMOUNT_MAX: constant(uint256) = 2**64 - 1

# The statuses of a withdrawal's id.
UNUSED: constant(uint8) = 0
REQUESTED: constant(uint8) = 1
PAID: constant(uint8) = 2
VOIDED: constant(uint8) = 3

DOMAIN_TYPE: constant(bytes32) = keccak256(
    "EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)"
)
WITHDRAWAL_TYPE: constant(bytes32) = keccak256(
    "Withdrawal(bytes32 id,bytes20 account,address receiver,uint256 amount,bytes32 era,uint256 expires)"
)
SIGNERS_TYPE: constant(bytes32) = keccak256(
    "Signers(uint256 nonce,address[] signers,uint256 threshold,bytes32 era,uint256 expires)"
)
PAUSE_TYPE: constant(bytes32) = keccak256("Pause(uint256 nonce,uint256 expires)")
RESUME_TYPE: constant(bytes32) = keccak256("Resume(uint256 nonce,uint256 expires)")
CANCEL_TYPE: constant(bytes32) = keccak256("Cancel(uint256 nonce,bytes32[] ids,uint256 expires)")
CANCEL_SIGNERS_TYPE: constant(bytes32) = keccak256("CancelSigners(uint256 nonce,uint256 expires)")
REMOVE_SIGNER_TYPE: constant(bytes32) = keccak256("RemoveSigner(uint256 nonce,address signer,uint256 expires)")

# The creation code of Forwarder.vy. build.py writes this line.
FORWARDER: constant(Bytes[192]) = x"346100b95760206100c05f395f518060a01c6100b95760405260405163095ea7b3606052336080527fffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff60a052602060606044607c5f855af1610063573d5f5f3e3d5ffd5b3d61007957803b156100b957600160c05261009f565b3d602081183d6020100218806060016080116100b9576060518060011c6100b95760c052505b60c0905051156100b9576100036100bd60dd3961000360ddf35b5f80fd5f5ffd"

token: public(immutable(IERC20))
guardian_keys: immutable(DynArray[address, KEYS_MAX])
guardian_threshold: public(immutable(uint256))
delay: public(immutable(uint256))
daily_cap: public(immutable(uint256))
sweep_fee: public(immutable(uint256))
sweep_min: public(immutable(uint256))
withdrawal_fee: public(immutable(uint256))
first_block: public(immutable(uint256))

event_count: public(uint256)
paused: public(bool)
pause_nonce: public(uint256)
signers_nonce: public(uint256)
guardian_nonce: public(uint256)

current_signers: DynArray[address, KEYS_MAX]
current_threshold: uint256
# The list is empty unless a proposal is pending.
proposed_signers: DynArray[address, KEYS_MAX]
proposed_threshold: uint256
proposed_due: uint256
removed: public(HashMap[address, bool])

# A new storage slot costs 22,100 gas, so each of these words packs an address and a number.
# A request has the requester and the due time. It is UNUSED before that, and PAID or VOIDED afterwards.
requests: HashMap[bytes32, uint256]
# A payment has the receiver and the amount. It is zero unless the withdrawal is pending.
payments: HashMap[bytes32, uint256]

# Day d owns the range from d * daily_cap to (d + 1) * daily_cap, and payments advance this cursor
# through the range of their day. One slot thus holds both the day and the amount paid in it.
cap_cursor: uint256


@deploy
def __init__(
    _token: IERC20,
    _signers: DynArray[address, KEYS_MAX],
    _threshold: uint256,
    _guardians: DynArray[address, KEYS_MAX],
    _guardian_threshold: uint256,
    _delay: uint256,
    _daily_cap: uint256,
    _sweep_fee: uint256,
    _sweep_min: uint256,
    _withdrawal_fee: uint256,
):
    assert _token.address.is_contract, "token is not a contract"
    assert 0 < _guardian_threshold and _guardian_threshold <= len(_guardians), "invalid guardian threshold"
    assert 0 < _delay and _delay <= DELAY_MAX, "invalid delay"
    assert _daily_cap <= AMOUNT_MAX, "invalid daily cap"
    assert _sweep_fee < _sweep_min and _sweep_min <= AMOUNT_MAX, "invalid sweep minimum"
    # `pay` relies on the transfer of a fee to tell a refused receiver from a paused token.
    assert 0 < _withdrawal_fee and _withdrawal_fee < _daily_cap, "invalid withdrawal fee"
    self._check_ascending(_guardians)

    token = _token
    guardian_keys = _guardians
    guardian_threshold = _guardian_threshold
    delay = _delay
    daily_cap = _daily_cap
    sweep_fee = _sweep_fee
    sweep_min = _sweep_min
    withdrawal_fee = _withdrawal_fee
    first_block = block.number

    self._check_signers(_signers, _threshold)
    self.current_signers = _signers
    self.current_threshold = _threshold
    # The deployer pays for this slot, so that the first payment costs no more than later ones.
    self.cap_cursor = self._cap_cursor()


# Pay-ins and withdrawals

@external
def sweep(account: bytes20):
    """
    @notice Moves the tokens at an account's pay-in address into the reserve, and pays the caller's fee.
    """
    assert not self.paused, "paused"
    source: address = self._pay_in_address(account)
    waiting: uint256 = min(staticcall token.balanceOf(source), AMOUNT_MAX)
    if not source.is_contract:
        assert raw_create(FORWARDER, token, salt=convert(account, bytes32)) == source

    # The ledger may credit only the amount that has arrived, which is less if the token charges a fee.
    before: uint256 = staticcall token.balanceOf(self)
    assert extcall token.transferFrom(source, self, waiting, default_return_value=True), "token refused the sweep"
    arrived: uint256 = min(staticcall token.balanceOf(self) - before, waiting)
    assert arrived >= sweep_min, "below the sweep minimum"

    if sweep_fee > 0:
        assert self._transfer(msg.sender, sweep_fee), "token refused the fee"
    log Swept(number=self._next_event(), account=account, amount=arrived - sweep_fee)


@external
def request(
    id: bytes32,
    account: bytes20,
    receiver: address,
    amount: uint256,
    era: bytes32,
    signatures: DynArray[Signature, KEYS_MAX],
):
    """
    @notice Starts the delay of a withdrawal. The amount includes the fee, and an id can be used only once.
    @dev The contract only logs `account` and `era`. They allow a restored ledger to account for a
         withdrawal that it has forgotten.
    """
    assert not self.paused, "paused"
    assert self.requests[id] == 0, "id already used"
    assert withdrawal_fee < amount and amount <= daily_cap, "invalid amount"
    self._check_signatures(
        abi_encode(WITHDRAWAL_TYPE, id, account, receiver, amount, era),
        signatures,
        self.current_signers,
        self.current_threshold,
    )

    due: uint256 = block.timestamp + delay
    self.requests[id] = self._pack(msg.sender, due)
    self.payments[id] = self._pack(receiver, amount)
    log Requested(number=self._next_event(), id=id, account=account, receiver=receiver, amount=amount, era=era, due=due)


@external
def pay(id: bytes32):
    """
    @notice Pays a withdrawal that is due, or voids it if its receiver cannot receive the tokens.
            In both cases, the requester and the caller share the fee.
    """
    assert not self.paused, "paused"
    assert self._status(id) == REQUESTED, "not requested"
    requester: address = self._address(self.requests[id])
    receiver: address = self._address(self.payments[id])
    amount: uint256 = self._number(self.payments[id])
    assert block.timestamp >= self._number(self.requests[id]), "not due"
    assert amount <= self._cap_left(), "above the daily cap"
    # Without this check, a shortfall would look like a refusal of the receiver.
    assert amount <= staticcall token.balanceOf(self), "insufficient reserve"

    # The re-entrancy lock protects the state until `_close` has recorded the outcome.
    if receiver not in [empty(address), self, token.address] and self._transfer(receiver, amount - withdrawal_fee):
        self._close(id, PAID)
        self.cap_cursor = self._cap_cursor() + amount
        log Paid(number=self._next_event(), id=id)
    else:
        self._close(id, VOIDED)
        self.cap_cursor = self._cap_cursor() + withdrawal_fee
        log Voided(number=self._next_event(), id=id, fee=withdrawal_fee)

    # A requester whom the token refuses loses its share, so that it cannot hold up the payment.
    fee: uint256 = withdrawal_fee
    if requester != msg.sender and self._transfer(requester, withdrawal_fee // 2):
        fee -= withdrawal_fee // 2
    # This transfer fails if the token is paused or has blocked the reserve, and so undoes the voiding.
    assert self._transfer(msg.sender, fee), "token refused the fee"


# The signers' other actions

@external
def propose_signers(
    signers: DynArray[address, KEYS_MAX],
    threshold: uint256,
    era: bytes32,
    signatures: DynArray[Signature, KEYS_MAX],
):
    """
    @notice Starts the delay of a change of signers, and replaces any pending proposal.
    """
    assert not self.paused, "paused"
    self._check_signers(signers, threshold)
    # EIP-712 hashes the elements of an array without the length that precedes them.
    signers_hash: bytes32 = keccak256(slice(abi_encode(signers, ensure_tuple=False), 32, 32 * len(signers)))
    self._check_signatures(
        abi_encode(SIGNERS_TYPE, self.signers_nonce, signers_hash, threshold, era),
        signatures,
        self.current_signers,
        self.current_threshold,
    )

    self.signers_nonce += 1
    self.proposed_signers = signers
    self.proposed_threshold = threshold
    self.proposed_due = block.timestamp + delay
    log SignersProposed(number=self._next_event(), signers=signers, threshold=threshold, due=self.proposed_due)


@external
def apply_signers():
    """
    @notice Replaces the signers with those of the pending proposal, once it is due.
    """
    assert not self.paused, "paused"
    assert len(self.proposed_signers) > 0, "no proposal"
    assert block.timestamp >= self.proposed_due, "not due"

    self.current_signers = self.proposed_signers
    self.current_threshold = self.proposed_threshold
    self._drop_proposal()
    log SignersChanged(number=self._next_event(), signers=self.current_signers, threshold=self.current_threshold)


@external
def pause(signature: Signature):
    """
    @notice Stops sweeps, withdrawals and changes of signers, with the signature of any one signer.
    """
    assert not self.paused, "paused"
    signer: address = self._recover(abi_encode(PAUSE_TYPE, self.pause_nonce), signature)
    assert signer in self.current_signers, "unknown key"

    self.pause_nonce += 1
    self.paused = True
    log Paused(number=self._next_event(), signer=signer)


# The guardians' actions, which are allowed during a pause

@external
def resume(signatures: DynArray[Signature, KEYS_MAX]):
    """
    @notice Ends a pause. Delays keep running during a pause, so cancel any fraudulent request first.
    """
    assert self.paused, "not paused"
    self._authorise_guardians(abi_encode(RESUME_TYPE, self.guardian_nonce), signatures)

    self.paused = False
    log Resumed(number=self._next_event())


@external
def cancel(ids: DynArray[bytes32, CANCEL_IDS_MAX], signatures: DynArray[Signature, KEYS_MAX]):
    """
    @notice Voids withdrawals for ever, whether or not they have been requested.
    """
    assert len(ids) > 0, "no ids"
    ids_hash: bytes32 = keccak256(slice(abi_encode(ids, ensure_tuple=False), 32, 32 * len(ids)))
    self._authorise_guardians(abi_encode(CANCEL_TYPE, self.guardian_nonce, ids_hash), signatures)

    # Closed ids are skipped, because otherwise the payment of one id would block the cancellation of the others.
    for id: bytes32 in ids:
        if self._status(id) in [UNUSED, REQUESTED]:
            self._close(id, VOIDED)
            log Voided(number=self._next_event(), id=id, fee=0)


@external
def cancel_signers(signatures: DynArray[Signature, KEYS_MAX]):
    """
    @notice Drops the pending proposal of signers.
    """
    assert len(self.proposed_signers) > 0, "no proposal"
    self._authorise_guardians(abi_encode(CANCEL_SIGNERS_TYPE, self.guardian_nonce), signatures)

    self._drop_proposal()
    log SignersCancelled(number=self._next_event())


@external
def remove_signer(signer: address, signatures: DynArray[Signature, KEYS_MAX]):
    """
    @notice Removes a current or proposed signer for ever, and drops the pending proposal.
    """
    assert signer in self.current_signers or signer in self.proposed_signers, "not a signer"
    self._authorise_guardians(abi_encode(REMOVE_SIGNER_TYPE, self.guardian_nonce, signer), signatures)

    remaining: DynArray[address, KEYS_MAX] = []
    for key: address in self.current_signers:
        if key != signer:
            remaining.append(key)
    # With fewer signers than the threshold, the tokens would be locked for ever.
    assert len(remaining) >= self.current_threshold, "too few signers would remain"

    self.current_signers = remaining
    self.removed[signer] = True
    self._drop_proposal()
    log SignerRemoved(number=self._next_event(), signer=signer)


# Views

@external
@view
def pay_in_address(account: bytes20) -> address:
    return self._pay_in_address(account)


@external
@view
def guardians() -> DynArray[address, KEYS_MAX]:
    return guardian_keys


@external
@view
def signers() -> (DynArray[address, KEYS_MAX], uint256):
    """
    @return The signers and their threshold.
    """
    return self.current_signers, self.current_threshold


@external
@view
def proposal() -> (DynArray[address, KEYS_MAX], uint256, uint256):
    """
    @return The proposed signers, their threshold and the due time, or empty values.
    """
    return self.proposed_signers, self.proposed_threshold, self.proposed_due


@external
@view
def withdrawal(id: bytes32) -> (uint8, address, uint256, uint256):
    """
    @return The status, the receiver, the amount and the due time. The last three are zero unless the status is REQUESTED.
    """
    payment: uint256 = self.payments[id]
    return self._status(id), self._address(payment), self._number(payment), self._number(self.requests[id])


@external
@view
def cap_left() -> uint256:
    """
    @return The amount that can still be paid in the current UTC day.
    """
    return self._cap_left()


# Signatures

@view
def _check_signatures(
    message: Bytes[192],
    signatures: DynArray[Signature, KEYS_MAX],
    keys: DynArray[address, KEYS_MAX],
    threshold: uint256,
):
    assert len(signatures) >= threshold, "too few signatures"
    signed: DynArray[address, KEYS_MAX] = []
    for signature: Signature in signatures:
        key: address = self._recover(message, signature)
        assert key in keys, "unknown key"
        signed.append(key)
    # The order applies to keys and not to signatures, so a malleated copy of a signature does not count twice.
    self._check_ascending(signed)


def _authorise_guardians(message: Bytes[192], signatures: DynArray[Signature, KEYS_MAX]):
    self._check_signatures(message, signatures, guardian_keys, guardian_threshold)
    self.guardian_nonce += 1


# `message` is the EIP-712 encoding of a struct without its last member, which is always `expires`.
# An invalid signature yields the zero address, which `_check_ascending` keeps out of every list of keys.
@view
def _recover(message: Bytes[192], signature: Signature) -> address:
    assert block.timestamp <= signature.expires, "signature expired"
    # The chain id is read in every call, so that a signature is not valid on both sides of a fork.
    domain: bytes32 = keccak256(abi_encode(DOMAIN_TYPE, keccak256("MatrixAI Reserve"), keccak256("1"), chain.id, self))
    struct_hash: bytes32 = keccak256(concat(message, convert(signature.expires, bytes32)))
    return ecrecover(keccak256(concat(b"\x19\x01", domain, struct_hash)), signature.v, signature.r, signature.s)


@view
def _check_signers(signers: DynArray[address, KEYS_MAX], threshold: uint256):
    assert THRESHOLD_MIN <= threshold and threshold <= len(signers), "invalid threshold"
    self._check_ascending(signers)
    for signer: address in signers:
        assert signer not in guardian_keys, "signer is a guardian"
        assert not self.removed[signer], "signer was removed"


# A strictly ascending list has no duplicates, and this one also excludes the zero address.
@pure
def _check_ascending(keys: DynArray[address, KEYS_MAX]):
    previous: uint256 = 0
    for key: address in keys:
        assert convert(key, uint256) > previous, "keys not ascending"
        previous = convert(key, uint256)


# Tokens

# Returns False if the token refuses the transfer, either by reverting or by returning False.
def _transfer(receiver: address, amount: uint256) -> bool:
    gas_before: uint256 = msg.gas
    success: bool = False
    reply: Bytes[32] = b""
    success, reply = raw_call(
        token.address,
        abi_encode(receiver, amount, method_id=method_id("transfer(address,uint256)")),
        max_outsize=32,
        revert_on_failure=False,
    )
    # Some tokens, such as USDT, return nothing.
    if success and (len(reply) == 0 or abi_decode(reply, bool)):
        return True
    # The caller chooses the gas limit, and must not be able to feign a refusal. A call that runs out of
    # gas leaves only 1/64 of it for each nested call (EIP-150), whereas a refusal uses little.
    assert msg.gas > gas_before // 2, "too little gas"
    return False


@view
def _pay_in_address(account: bytes20) -> address:
    code_hash: bytes32 = keccak256(concat(FORWARDER, abi_encode(token)))
    digest: bytes32 = keccak256(concat(x"ff", convert(self, bytes20), convert(account, bytes32), code_hash))
    return self._address(convert(digest, uint256))


# State

def _next_event() -> uint256:
    self.event_count += 1
    return self.event_count


@view
def _status(id: bytes32) -> uint8:
    word: uint256 = self.requests[id]
    return REQUESTED if self._number(word) > 0 else convert(word, uint8)


def _close(id: bytes32, status: uint8):
    self.requests[id] = convert(status, uint256)
    self.payments[id] = 0


def _drop_proposal():
    self.proposed_signers = []
    self.proposed_threshold = 0
    self.proposed_due = 0


@view
def _cap_cursor() -> uint256:
    return max(self.cap_cursor, block.timestamp // DAY * daily_cap)


@view
def _cap_left() -> uint256:
    return (block.timestamp // DAY + 1) * daily_cap - self._cap_cursor()


# The number must be below 2**96.
@pure
def _pack(key: address, number: uint256) -> uint256:
    return (number << 160) | convert(key, uint256)


@pure
def _address(word: uint256) -> address:
    return convert(word & (2**160 - 1), address)


@pure
def _number(word: uint256) -> uint256:
    return word >> 160
