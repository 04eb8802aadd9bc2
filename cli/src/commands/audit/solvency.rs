//! The part of `audit --from` that reports a backed network's solvency, and compares its ledger with the chain.

use matrixai_chain::{ChainError, ChainNode, Reserve};
use matrixai_client::{Error, ErrorKind, Result};
use matrixai_coordinator::auditor::reserve::{ChainComparison, LedgerReserve};
use matrixai_protocol::money;
use matrixai_views::{self as views, mai};
use serde_json::{Value, json};

/// The findings about the reserve.
#[derive(Debug)]
pub(super) struct SolvencyReport {
    ledger: LedgerReserve,
    /// The comparison with the auditor's own node, if one was given.
    chain: Option<std::result::Result<ChainComparison, ChainError>>,
}

impl SolvencyReport {
    /// Compares the ledger with the chain, if there is a node. This blocks while the node is read.
    pub(super) fn new(ledger: LedgerReserve, node: Option<ChainNode>) -> Self {
        let backing = ledger.status.backing.clone().unwrap_or_default();
        let chain = node.map(|node| {
            let contract = Reserve::new(node, &backing)?;
            contract.verify(&backing)?;
            ledger.compare(&contract)
        });
        Self { ledger, chain }
    }

    /// Returns the reserve's JSON view. Its field `chain` is null unless the chain has been read.
    pub(super) fn value(&self) -> Value {
        let backing = self.ledger.status.backing.clone().unwrap_or_default();
        let mut value = views::reserve(&self.ledger.status);
        value["chain"] =
            json!(self.comparison().map(|ChainComparison { observation, difference }| {
                json!({
                    "block": observation.block,
                    "event_count": observation.event_count,
                    "balance": views::tokens_as_mai(&backing, observation.balance_tokens),
                    "difference": difference,
                })
            }));
        value
    }

    pub(super) fn text(&self) -> String {
        let status = &self.ledger.status;
        let result = match money::units(&status.shortfall) {
            0 => format!("a surplus of {} MAI", mai(&status.surplus)),
            _ => format!("a shortfall of {} MAI", mai(&status.shortfall)),
        };
        let chain = match self.comparison() {
            Some(ChainComparison { observation, difference: None }) => format!(
                "your chain node confirms the contract, all {} applied events and the balance, at \
                 finalised block {}",
                status.event_count, observation.block
            ),
            _ if self.chain.is_some() => "your chain node does not confirm this".to_owned(),
            _ => "this relies on the coordinators' reports: add --chain-url to check them against \
                  your own chain node"
                .to_owned(),
        };
        format!(
            "the reserve holds {} tokens for {} MAI in accounts and {} MAI in open withdrawals, \
             which is {result}\n{chain}",
            mai(&status.balance),
            mai(&status.supply),
            mai(&status.withdrawing),
        )
    }

    /// Fails if the ledger differs from the chain, is insolvent, or could not be compared as requested.
    pub(super) fn verdict(&self) -> Result<()> {
        let status = &self.ledger.status;
        let differs = |reason: String| Err(Error::refused(reason).named("reserve_differs"));
        match &self.chain {
            Some(Ok(ChainComparison { difference: Some(difference), .. })) => {
                differs(difference.clone())
            }
            Some(Err(error @ ChainError::WrongContract(_))) => differs(error.to_string()),
            _ if money::units(&status.shortfall) > 0 => {
                let reason = format!("the reserve lacks {} tokens", mai(&status.shortfall));
                Err(Error::refused(reason).named("reserve_shortfall"))
            }
            _ if status.halts.iter().any(|halt| halt == "unexplained_withdrawal") => {
                differs("the reserve contract has a withdrawal that the ledger lacks".to_owned())
            }
            Some(Err(error)) => Err(Error::new(
                ErrorKind::Unreachable,
                format!("cannot compare the ledger with the chain: {error}"),
            )),
            Some(Ok(_)) | None => Ok(()),
        }
    }

    fn comparison(&self) -> Option<&ChainComparison> {
        self.chain.as_ref()?.as_ref().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use matrixai_proto::v1;

    #[test]
    fn only_a_solvent_ledger_that_matches_the_chain_passes() {
        let failure = |shortfall: &str, halt: &str, chain| {
            let (shortfall, halts) = (shortfall.to_owned(), vec![halt.to_owned()]);
            let status = v1::GetReserveReply { shortfall, halts, ..Default::default() };
            let ledger = LedgerReserve { status, events_hash: [0; 32] };
            let error = SolvencyReport { ledger, chain }.verdict().err();
            error.map_or_else(String::new, |error| error.name().to_owned())
        };
        let compared = |difference: Option<&str>| {
            let difference = difference.map(str::to_owned);
            Some(Ok(ChainComparison { observation: Default::default(), difference }))
        };
        assert_eq!(failure("0", "paused", None), "");
        assert_eq!(failure("0", "paused", compared(None)), "");
        assert_eq!(failure("1", "shortfall", compared(None)), "reserve_shortfall");
        assert_eq!(failure("0", "unexplained_withdrawal", None), "reserve_differs");
        assert_eq!(failure("0", "", compared(Some("an event differs"))), "reserve_differs");
        let failed = |error| Some(Err(error));
        let wrong_code = ChainError::WrongContract(String::new());
        assert_eq!(failure("0", "", failed(wrong_code)), "reserve_differs");
        assert_eq!(failure("0", "", failed(ChainError::TooLarge)), "unreachable");
    }
}
