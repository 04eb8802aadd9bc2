# pragma version 0.4.3
# pragma evm-version cancun
"""
@title A token that anybody can make deviate from ERC-20, in the ways that real tokens do
"""

flag Quirk:
    RETURNS_NOTHING
    REFUSES_WITH_FALSE
    CHARGES_ONE_PERCENT
    USES_MUCH_GAS

quirks: Quirk
balanceOf: public(HashMap[address, uint256])
allowance: HashMap[address, HashMap[address, uint256]]
blocked: HashMap[address, bool]
ballast: uint256[100]

callback: Bytes[128]
callback_outcome: public(String[9])


@external
def set_quirks(quirks: Quirk):
    self.quirks = quirks


# The next transfer makes this call to the address that has called the token.
@external
def set_callback(callback: Bytes[128]):
    self.callback = callback


@external
def set_blocked(holder: address, blocked: bool):
    self.blocked[holder] = blocked


@external
def mint(receiver: address, amount: uint256):
    self.balanceOf[receiver] += amount


@external
@raw_return
def approve(spender: address, amount: uint256) -> Bytes[32]:
    self.allowance[msg.sender][spender] = amount
    return self._success()


@external
@raw_return
def transfer(receiver: address, amount: uint256) -> Bytes[32]:
    return self._move(msg.sender, receiver, amount)


@external
@raw_return
def transferFrom(sender: address, receiver: address, amount: uint256) -> Bytes[32]:
    self.allowance[sender][msg.sender] -= amount
    return self._move(sender, receiver, amount)


def _move(sender: address, receiver: address, amount: uint256) -> Bytes[32]:
    if self.blocked[sender] or self.blocked[receiver]:
        assert Quirk.REFUSES_WITH_FALSE in self.quirks, "address blocked"
        return abi_encode(False)
    # Only large transfers are expensive, so that the gas left after a failed one can still pay for the fee's transfer.
    if Quirk.USES_MUCH_GAS in self.quirks and amount > 10**6:
        for index: uint256 in range(100):
            self.ballast[index] += 1
    callback: Bytes[128] = self.callback
    if len(callback) > 0:
        self.callback = b""
        self.callback_outcome = "succeeded" if raw_call(msg.sender, callback, revert_on_failure=False) else "reverted"
    self.balanceOf[sender] -= amount
    self.balanceOf[receiver] += amount - (amount // 100 if Quirk.CHARGES_ONE_PERCENT in self.quirks else 0)
    return self._success()


@view
def _success() -> Bytes[32]:
    if Quirk.RETURNS_NOTHING in self.quirks:
        return b""
    return abi_encode(True)
