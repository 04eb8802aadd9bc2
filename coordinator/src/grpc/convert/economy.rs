//! Converts the money supply and the economic parameters to protobuf messages.

use matrixai_proto::v1;
use matrixai_state::{
    State,
    ids::AccountId,
    ledger::supply::{ExternalRow, MonetaryOperation, Supply},
    rewards::DailyRewards,
};

/// Returns the economy's totals and parameters, and the action recorded under an external
/// reference, if any.
pub(crate) fn economy(state: &State, reference: &str) -> v1::GetEconomyReply {
    let economy = &state.genesis_config().economy;
    let Supply { from_faucet, emitted, issued, redeemed } = *state.supply();
    let next_epoch = state.closed_epochs().saturating_add(1);
    let balance = |id| state.account(id).map(|row| row.balance).unwrap_or_default().to_string();
    let solvency = state.solvency();
    let withdrawn = solvency.map(|of| of.paid_out.units().saturating_add(of.withdrawing.units()));
    v1::GetEconomyReply {
        minted: state.minted().to_string(),
        burned: state.burned().to_string(),
        from_faucet: from_faucet.to_string(),
        emitted: emitted.to_string(),
        issued: issued.to_string(),
        redeemed: redeemed.to_string(),
        paid_in: solvency.map(|of| of.paid_in.to_string()).unwrap_or_default(),
        withdrawn: withdrawn.map(|units| units.to_string()).unwrap_or_default(),
        issue_max: economy.issue_max.to_string(),
        issuer: state.issuer().map(|id| id.0.to_vec()).unwrap_or_default(),
        treasury: balance(AccountId::TREASURY),
        subsidy: balance(AccountId::SUBSIDY),
        campaigns: balance(AccountId::CAMPAIGNS),
        next_epoch,
        next_emission: economy.emission_of(next_epoch).to_string(),
        halving_epochs: economy.halving_epochs,
        subsidy_bp: economy.subsidy_bp,
        campaign_bp: economy.campaign_bp,
        burn_bp: economy.burn_bp,
        dispute_s: economy.dispute_s,
        subsidy_left: state.rewards().subsidy_left.to_string(),
        drilled_micro_ut: state.rewards().drilled_micro_ut,
        block_bp: state.block_policy().block_bp,
        block_ms: state.block_ms(),
        daily_block_rewards: state.daily_block_rewards().to_string(),
        owed_for_blocks: state.owed_for_blocks().to_string(),
        daily_rewards: state.is_backed().then(|| {
            let DailyRewards { subsidy, campaigns, blocks } = state.daily_rewards();
            let [subsidy, campaigns, blocks] =
                [subsidy, campaigns, blocks].map(|of| of.to_string());
            v1::DailyRewards { subsidy, campaigns, blocks }
        }),
        external: state.external(reference).map(|row| external(state, row)),
    }
}

fn external(state: &State, row: &ExternalRow) -> v1::ExternalAction {
    let (kind, account) = match row.operation {
        MonetaryOperation::Issue => ("issue", state.issuer()),
        MonetaryOperation::Redeem => ("redeem", state.issuer()),
        MonetaryOperation::Grant { to, .. } => ("grant", Some(to)),
    };
    v1::ExternalAction {
        kind: kind.to_owned(),
        amount: row.amount.to_string(),
        account: account.map(|id| id.0.to_vec()).unwrap_or_default(),
        proposal: row.proposal.0.to_vec(),
        index: row.index,
        at_ms: row.at_ms,
    }
}
