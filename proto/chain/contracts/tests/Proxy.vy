# pragma version 0.4.3
# pragma evm-version cancun
"""
@title A proxy that adds the costs of an upgradeable token, such as USDC, to each call
@dev It reads an administrator and an implementation from storage, and delegates the call.
"""

# The keys of a map do not collide with the implementation's variables.
slots: HashMap[String[16], address]


@deploy
def __init__(implementation: address):
    self.slots["administrator"] = self
    self.slots["implementation"] = implementation


@external
@raw_return
def __default__() -> Bytes[128]:
    assert msg.sender != self.slots["administrator"] and self.slots["implementation"].is_contract
    return raw_call(self.slots["implementation"], msg.data, max_outsize=128, is_delegate_call=True)
