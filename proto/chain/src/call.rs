//! The data of transactions: the reserve contract's creation and calls, and a transfer of tokens.

use crate::{
    Hash,
    abi::{self, narrow, word},
    address::Address,
    message::{Signature, Signers, Withdrawal},
};
use alloy_primitives::B256;
use alloy_sol_types::SolCall as _;

/// A call that changes the reserve contract. Anybody may send it. Lists of signatures are in
/// ascending order of their signers, as [`Domain::select`](crate::Domain::select) returns them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    Sweep { account: [u8; 20] },
    Request { terms: Withdrawal, era: Hash, signatures: Vec<Signature> },
    Pay { id: Hash },
    ProposeSigners { signers: Signers, era: Hash, signatures: Vec<Signature> },
    ApplySigners,
    Pause { signature: Signature },
    Resume { signatures: Vec<Signature> },
    Cancel { ids: Vec<Hash>, signatures: Vec<Signature> },
    CancelSigners { signatures: Vec<Signature> },
    RemoveSigner { signer: Address, signatures: Vec<Signature> },
}

/// The arguments of the reserve contract's constructor. Only the signers can change later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parameters {
    pub token: Address,
    pub signers: Signers,
    pub guardians: Signers,
    pub delay_s: u64,
    pub daily_cap_tokens: u64,
    pub sweep_fee_tokens: u64,
    pub sweep_min_tokens: u64,
    pub withdrawal_fee_tokens: u64,
}

impl Call {
    pub fn encode(&self) -> Vec<u8> {
        let list = |signatures: &[Signature]| -> Vec<abi::Signature> {
            signatures.iter().map(|signature| signature.to_abi()).collect()
        };
        match self {
            Self::Sweep { account } => abi::sweepCall { account: (*account).into() }.abi_encode(),
            Self::Request { terms, era, signatures } => abi::requestCall {
                id: terms.id.into(),
                account: terms.account.into(),
                receiver: terms.receiver.to_abi(),
                amount: word(terms.amount_tokens),
                era: B256::new(*era),
                signatures: list(signatures),
            }
            .abi_encode(),
            Self::Pay { id } => abi::payCall { id: B256::new(*id) }.abi_encode(),
            Self::ProposeSigners { signers, era, signatures } => {
                let ((signers, threshold), era) = (signers.to_abi(), B256::new(*era));
                abi::propose_signersCall { signers, threshold, era, signatures: list(signatures) }
                    .abi_encode()
            }
            Self::ApplySigners => abi::apply_signersCall {}.abi_encode(),
            Self::Pause { signature } => {
                abi::pauseCall { signature: signature.to_abi() }.abi_encode()
            }
            Self::Resume { signatures } => {
                abi::resumeCall { signatures: list(signatures) }.abi_encode()
            }
            Self::Cancel { ids, signatures } => {
                let ids = ids.iter().copied().map(B256::new).collect();
                abi::cancelCall { ids, signatures: list(signatures) }.abi_encode()
            }
            Self::CancelSigners { signatures } => {
                abi::cancel_signersCall { signatures: list(signatures) }.abi_encode()
            }
            Self::RemoveSigner { signer, signatures } => {
                abi::remove_signerCall { signer: signer.to_abi(), signatures: list(signatures) }
                    .abi_encode()
            }
        }
    }
}

impl Parameters {
    /// Returns the contract's creation code with these arguments. Both lists of keys are sorted.
    pub fn deployment_data(&self) -> Vec<u8> {
        let sorted = |keys: &Signers| {
            let (mut addresses, threshold) = keys.to_abi();
            addresses.sort();
            (addresses, threshold)
        };
        let (signers, threshold) = sorted(&self.signers);
        let (guardians, guardian_threshold) = sorted(&self.guardians);
        let arguments = abi::deployCall {
            token: self.token.to_abi(),
            signers,
            threshold,
            guardians,
            guardian_threshold,
            delay: word(self.delay_s),
            daily_cap: word(self.daily_cap_tokens),
            sweep_fee: word(self.sweep_fee_tokens),
            sweep_min: word(self.sweep_min_tokens),
            withdrawal_fee: word(self.withdrawal_fee_tokens),
        };
        let mut data = abi::RESERVE_CREATION.clone();
        arguments.abi_encode_raw(&mut data);
        data
    }

    /// Inverts `deployment_data`. Another encoding of the arguments is refused, because the
    /// constructor might read it differently.
    pub(crate) fn from_deployment_data(data: &[u8]) -> Option<Self> {
        let arguments = data.strip_prefix(abi::RESERVE_CREATION.as_slice())?;
        let arguments = abi::deployCall::abi_decode_raw_validate(arguments).ok()?;
        let parameters = Self {
            token: Address::from_abi(arguments.token),
            signers: Signers::from_abi(arguments.signers, arguments.threshold),
            guardians: Signers::from_abi(arguments.guardians, arguments.guardian_threshold),
            delay_s: narrow(arguments.delay),
            daily_cap_tokens: narrow(arguments.daily_cap),
            sweep_fee_tokens: narrow(arguments.sweep_fee),
            sweep_min_tokens: narrow(arguments.sweep_min),
            withdrawal_fee_tokens: narrow(arguments.withdrawal_fee),
        };
        (parameters.deployment_data() == data).then_some(parameters)
    }
}

/// Returns the data of a call to a token that transfers the caller's tokens.
pub fn transfer_data(to: Address, tokens: u64) -> Vec<u8> {
    abi::transferCall { to: to.to_abi(), amount: word(tokens) }.abi_encode()
}
