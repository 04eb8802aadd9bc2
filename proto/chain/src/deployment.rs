//! Deploys the reserve contract, and verifies that an address has that contract.

use crate::{
    DECIMALS_MAX, abi,
    address::Address,
    call::Parameters,
    error::{ChainError, Result, malformed},
    key::ChainKey,
    node::{BlockTag, ChainNode},
    reserve::Reserve,
};
use matrixai_proto::v1;
use std::time::Duration;

impl ChainNode {
    /// Deploys a reserve contract, waits until a block includes it, and returns its address.
    pub fn deploy(
        &self,
        key: &ChainKey,
        parameters: &Parameters,
        timeout: Duration,
    ) -> Result<Address> {
        let receipt = self.transact(key, None, parameters.deployment_data(), timeout)?;
        receipt.contract.ok_or_else(|| malformed("the address of the new contract"))
    }

    pub(crate) fn require_reserve_code(&self, contract: Address, at: BlockTag) -> Result<()> {
        let code = self.code(contract, at)?;
        if code.starts_with(&abi::RESERVE_RUNTIME) {
            return Ok(());
        }
        Err(ChainError::WrongContract(if code.is_empty() {
            format!(
                "the node's chain has no contract at {contract}: check the address and the node"
            )
        } else {
            format!(
                "the code at {contract} is not that of the reserve contract: use the address that \
                 `matrixai reserve deploy` has printed"
            )
        }))
    }
}

impl Reserve {
    /// Selects the contract at an address, after checking its code.
    pub fn open(node: ChainNode, contract: Address) -> Result<Self> {
        node.require_reserve_code(contract, BlockTag::Latest)?;
        let token = Address::from_abi(node.view(contract, &abi::tokenCall {}, BlockTag::Latest)?);
        Ok(Self { node, contract, token })
    }

    /// Returns the part of a genesis that describes the contract, with its first signers.
    ///
    /// The code alone proves too little, because a foreign constructor could install it together with
    /// a withdrawal in the contract's storage. The values are therefore taken from the transaction
    /// that has created the contract, which must have the committed creation code.
    pub fn read_backing(&self) -> Result<v1::Backing> {
        self.node.require_reserve_code(self.contract, BlockTag::Latest)?;
        let first_block = self.number(&abi::first_blockCall {}, BlockTag::Latest)?;
        let code = self.node.creation_code(self.contract, first_block)?;
        let Some(parameters) = code.as_deref().and_then(Parameters::from_deployment_data) else {
            return Err(ChainError::WrongContract(format!(
                "no transaction has created {} with the reserve contract's constructor: deploy the \
                 contract with `matrixai reserve deploy`",
                self.contract
            )));
        };
        let decimals = self.node.token_decimals(parameters.token)?;
        if decimals > DECIMALS_MAX {
            return Err(ChainError::WrongContract(format!(
                "its token has {decimals} decimals: choose a token with at most {DECIMALS_MAX}"
            )));
        }
        Ok(v1::Backing {
            chain_id: self.node.chain_id()?,
            contract: self.contract.to_vec(),
            token: parameters.token.to_vec(),
            symbol: self.node.token_symbol(parameters.token)?,
            decimals,
            first_block,
            delay_s: parameters.delay_s,
            daily_cap_tokens: parameters.daily_cap_tokens,
            sweep_fee_tokens: parameters.sweep_fee_tokens,
            sweep_min_tokens: parameters.sweep_min_tokens,
            withdrawal_fee_tokens: parameters.withdrawal_fee_tokens,
            signers: Some(parameters.signers.to_wire()),
            guardians: parameters.guardians.to_wire().signers,
            ..Default::default()
        })
    }

    /// Checks that the node's chain, the contract's code and its immutable values are those of a
    /// genesis. Unlike `read_backing`, it needs no old block.
    pub fn verify(&self, backing: &v1::Backing) -> Result<()> {
        let (expected, actual) = (backing.chain_id, self.node.chain_id()?);
        if actual != expected {
            return Err(ChainError::WrongChain { expected, actual });
        }
        let token = Self::open(self.node.clone(), self.contract)?.token;
        let at = BlockTag::Latest;
        let agreements = [
            ("token", token.to_vec() == backing.token),
            ("list of guardians", self.guardians()?.to_wire().signers == backing.guardians),
            ("number of decimals", self.node.token_decimals(token)? == backing.decimals),
            ("first block", self.number(&abi::first_blockCall {}, at)? == backing.first_block),
            ("delay", self.number(&abi::delayCall {}, at)? == backing.delay_s),
            ("daily cap", self.number(&abi::daily_capCall {}, at)? == backing.daily_cap_tokens),
            ("sweep fee", self.number(&abi::sweep_feeCall {}, at)? == backing.sweep_fee_tokens),
            ("minimum sweep", self.number(&abi::sweep_minCall {}, at)? == backing.sweep_min_tokens),
            (
                "withdrawal fee",
                self.number(&abi::withdrawal_feeCall {}, at)? == backing.withdrawal_fee_tokens,
            ),
        ];
        match agreements.into_iter().find(|(_, agrees)| !agrees) {
            Some((name, _)) => Err(ChainError::WrongContract(format!(
                "its {name} differs from that in the genesis"
            ))),
            None => Ok(()),
        }
    }
}
