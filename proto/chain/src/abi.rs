//! The interfaces of `contracts/Reserve.vy` and of an ERC-20 token, and the contracts' bytecode.
#![allow(
    dead_code,
    missing_debug_implementations,
    non_camel_case_types,
    non_snake_case,
    unreachable_pub,
    clippy::all,
    reason = "the macro generates public items with the names of the contract's functions"
)]

use alloy_primitives::U256;
use std::sync::LazyLock;

pub(crate) static RESERVE_CREATION: LazyLock<Vec<u8>> =
    LazyLock::new(|| bytecode(include_str!("../contracts/reserve.bin")));
/// The deployed code starts with these bytes, and its immutable values follow them.
pub(crate) static RESERVE_RUNTIME: LazyLock<Vec<u8>> =
    LazyLock::new(|| bytecode(include_str!("../contracts/reserve-runtime.bin")));
pub(crate) static FORWARDER_CREATION: LazyLock<Vec<u8>> =
    LazyLock::new(|| bytecode(include_str!("../contracts/forwarder.bin")));

alloy_sol_types::sol! {
    struct Signature { uint256 expires; uint8 v; bytes32 r; bytes32 s; }

    // The names of these types and of their members are part of the digests (EIP-712).
    struct Withdrawal {
        bytes32 id; bytes20 account; address receiver; uint256 amount; bytes32 era; uint256 expires;
    }
    struct Signers {
        uint256 nonce; address[] signers; uint256 threshold; bytes32 era; uint256 expires;
    }
    struct Pause { uint256 nonce; uint256 expires; }
    struct Resume { uint256 nonce; uint256 expires; }
    struct Cancel { uint256 nonce; bytes32[] ids; uint256 expires; }
    struct CancelSigners { uint256 nonce; uint256 expires; }
    struct RemoveSigner { uint256 nonce; address signer; uint256 expires; }

    // These are the constructor's arguments. The macro can decode them only as those of a function.
    function deploy(
        address token, address[] signers, uint256 threshold, address[] guardians,
        uint256 guardian_threshold, uint256 delay, uint256 daily_cap, uint256 sweep_fee,
        uint256 sweep_min, uint256 withdrawal_fee
    );

    function sweep(bytes20 account);
    function request(
        bytes32 id, bytes20 account, address receiver, uint256 amount, bytes32 era,
        Signature[] signatures
    );
    function pay(bytes32 id);
    function propose_signers(
        address[] signers, uint256 threshold, bytes32 era, Signature[] signatures
    );
    function apply_signers();
    function pause(Signature signature);
    function resume(Signature[] signatures);
    function cancel(bytes32[] ids, Signature[] signatures);
    function cancel_signers(Signature[] signatures);
    function remove_signer(address signer, Signature[] signatures);

    function token() returns (address);
    function guardians() returns (address[]);
    function guardian_threshold() returns (uint256);
    function delay() returns (uint256);
    function daily_cap() returns (uint256);
    function sweep_fee() returns (uint256);
    function sweep_min() returns (uint256);
    function withdrawal_fee() returns (uint256);
    function first_block() returns (uint256);
    function event_count() returns (uint256);
    function paused() returns (bool);
    function signers() returns (address[] signers, uint256 threshold);
    function proposal() returns (address[] signers, uint256 threshold, uint256 due);
    function signers_nonce() returns (uint256);
    function pause_nonce() returns (uint256);
    function guardian_nonce() returns (uint256);
    function cap_left() returns (uint256);
    function withdrawal(bytes32 id)
        returns (uint8 status, address receiver, uint256 amount, uint256 due);

    event Swept(uint256 indexed number, bytes20 indexed account, uint256 amount);
    event Requested(
        uint256 indexed number, bytes32 indexed id, bytes20 account, address receiver,
        uint256 amount, bytes32 era, uint256 due
    );
    event Paid(uint256 indexed number, bytes32 indexed id);
    event Voided(uint256 indexed number, bytes32 indexed id, uint256 fee);
    event SignersProposed(
        uint256 indexed number, address[] signers, uint256 threshold, uint256 due
    );
    event SignersChanged(uint256 indexed number, address[] signers, uint256 threshold);
    event SignersCancelled(uint256 indexed number);
    event SignerRemoved(uint256 indexed number, address signer);
    event Paused(uint256 indexed number, address signer);
    event Resumed(uint256 indexed number);

    // The token.
    function symbol() returns (string);
    function decimals() returns (uint256);
    function balanceOf(address owner) returns (uint256);
    function transfer(address to, uint256 amount) returns (bool);
    event Transfer(address indexed from, address indexed to, uint256 amount);
}

/// Narrows a word. An error in place of saturation would let one absurd amount stop every later
/// event, whereas a saturated amount is the same for all coordinators and never too large.
pub(crate) fn narrow(word: U256) -> u64 {
    word.saturating_to()
}

pub(crate) fn word(number: u64) -> U256 {
    U256::from(number)
}

fn bytecode(text: &str) -> Vec<u8> {
    hex::decode(text.trim()).expect("the committed bytecode is hexadecimal")
}
