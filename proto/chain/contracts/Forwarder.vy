# pragma version 0.4.3
# pragma evm-version cancun
"""
@title The contract at a pay-in address
@license Apache-2.0
@notice The reserve creates this contract with CREATE2 when it first sweeps an account. Its only
        effect is to allow the reserve to take its tokens. It has no functions and refuses ether.
@dev Every pay-in address depends on this bytecode. A forwarder could also transfer its tokens and
     destroy itself, but later sweeps would then depend on SELFDESTRUCT, which is deprecated.
"""

from ethereum.ercs import IERC20


@deploy
def __init__(token: IERC20):
    assert extcall token.approve(msg.sender, max_value(uint256), default_return_value=True)
