//! Reads an ERC-20 token.

use crate::{
    Hash,
    abi::{self, narrow},
    address::Address,
    error::{ChainError, Result, malformed},
    event::decode,
    node::{BlockTag, ChainNode},
};
use alloy_sol_types::{SolCall, SolEvent as _};

const SYMBOL_CHARS_MAX: usize = 16;

impl ChainNode {
    /// Returns a balance, which saturates at 64 bits.
    pub fn token_balance(&self, token: Address, owner: Address, at: BlockTag) -> Result<u64> {
        self.view(token, &abi::balanceOfCall { owner: owner.to_abi() }, at).map(narrow)
    }

    pub fn token_decimals(&self, token: Address) -> Result<u32> {
        let decimals = narrow(self.view(token, &abi::decimalsCall {}, BlockTag::Latest)?);
        Ok(decimals.try_into().unwrap_or(u32::MAX))
    }

    /// Returns the letters and digits of a token's symbol, or `TOKEN`, because a symbol is optional.
    pub fn token_symbol(&self, token: Address) -> Result<String> {
        let symbol = match self.view(token, &abi::symbolCall {}, BlockTag::Latest) {
            Err(ChainError::Reverted(_) | ChainError::Malformed(_)) => String::new(),
            other => other?,
        };
        let symbol: String =
            symbol.chars().filter(char::is_ascii_alphanumeric).take(SYMBOL_CHARS_MAX).collect();
        Ok(if symbol.is_empty() { "TOKEN".to_owned() } else { symbol })
    }

    /// Returns the receivers and the amounts of the transfers in the blocks `from..=to`. An empty
    /// list of receivers selects all transfers.
    pub fn token_transfers(
        &self,
        token: Address,
        receivers: &[Address],
        from: u64,
        to: u64,
    ) -> Result<Vec<(Address, u64)>> {
        let receivers: Vec<Hash> = receivers.iter().map(|it| it.to_topic()).collect();
        let topics: [&[Hash]; 3] = [&[abi::Transfer::SIGNATURE_HASH.0], &[], &receivers];
        let logs = self.logs(token, &topics, from, to)?;
        let transfers = logs.iter().filter_map(decode::<abi::Transfer>);
        Ok(transfers.map(|it| (Address::from_abi(it.to), narrow(it.amount))).collect())
    }

    pub(crate) fn view<C: SolCall>(
        &self,
        contract: Address,
        call: &C,
        at: BlockTag,
    ) -> Result<C::Return> {
        let output = self.call(None, contract, &call.abi_encode(), at)?;
        C::abi_decode_returns_validate(&output)
            .map_err(|_| malformed(&format!("the result of {} from {contract}", C::SIGNATURE)))
    }
}
