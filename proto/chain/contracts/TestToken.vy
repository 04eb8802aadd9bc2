# pragma version 0.4.3
# pragma evm-version cancun
"""
@title A token for tests and for the local chain
@license Apache-2.0
@notice Like USDC, this ERC-20 token has six decimals, and its owner can mint it, pause it and block addresses.
"""

from ethereum.ercs import IERC20

implements: IERC20

name: public(constant(String[16])) = "Test Token"
symbol: public(constant(String[4])) = "TEST"
decimals: public(constant(uint8)) = 6

owner: public(immutable(address))
totalSupply: public(uint256)
balanceOf: public(HashMap[address, uint256])
allowance: public(HashMap[address, HashMap[address, uint256]])
blocked: public(HashMap[address, bool])
paused: public(bool)


@deploy
def __init__():
    owner = msg.sender


@external
def transfer(receiver: address, amount: uint256) -> bool:
    self._move(msg.sender, receiver, amount)
    return True


@external
def transferFrom(sender: address, receiver: address, amount: uint256) -> bool:
    self.allowance[sender][msg.sender] -= amount
    self._move(sender, receiver, amount)
    return True


@external
def approve(spender: address, amount: uint256) -> bool:
    self.allowance[msg.sender][spender] = amount
    log IERC20.Approval(owner=msg.sender, spender=spender, value=amount)
    return True


@external
def mint(receiver: address, amount: uint256):
    assert msg.sender == owner, "not the owner"
    self.totalSupply += amount
    self.balanceOf[receiver] += amount
    log IERC20.Transfer(sender=empty(address), receiver=receiver, value=amount)


@external
def set_blocked(holder: address, blocked: bool):
    assert msg.sender == owner, "not the owner"
    self.blocked[holder] = blocked


@external
def set_paused(paused: bool):
    assert msg.sender == owner, "not the owner"
    self.paused = paused


def _move(sender: address, receiver: address, amount: uint256):
    assert not self.paused, "token paused"
    assert not self.blocked[sender] and not self.blocked[receiver], "address blocked"
    assert self.balanceOf[sender] >= amount, "insufficient balance"
    self.balanceOf[sender] -= amount
    self.balanceOf[receiver] += amount
    log IERC20.Transfer(sender=sender, receiver=receiver, value=amount)
