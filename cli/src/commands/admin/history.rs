//! `admin retirement` and `admin budgets`, which bound the coordinators' state and log.

use crate::args::{BudgetsArgs, RetirementArgs};
use matrixai_client::{
    Error, Result,
    duration::format_exact,
    format::bytes,
    money::{parse_mai, wire_mai},
};
use matrixai_proto::v1::{self, admin_action::Kind};
use serde_json::{Value, json};

/// The first rules version with records and budgets.
const RULES_VERSION: u32 = 7;

/// Returns the action that changes the given limits of retirement and keeps the others.
pub(super) fn set_retirement(policy: &v1::GetPolicyReply, args: &RetirementArgs) -> Result<Kind> {
    let current = retirement(policy).ok_or_else(|| too_old(policy))?;
    Ok(Kind::SetRetirement(v1::RetirementPolicy {
        after_s: args.after_s.unwrap_or(current.after_s),
        count_max: args.count.unwrap_or(current.count_max),
        bytes_max: args.bytes.unwrap_or(current.bytes_max),
    }))
}

/// Returns the action that changes the given budgets and keeps the others.
pub(super) fn set_budgets(policy: &v1::GetPolicyReply, args: &BudgetsArgs) -> Result<Kind> {
    let current = budgets(policy).ok_or_else(|| too_old(policy))?;
    Ok(Kind::SetBudgets(v1::Budgets {
        total_state_bytes: args.total_state.unwrap_or(current.total_state_bytes),
        account_state_bytes: args.account_state.unwrap_or(current.account_state_bytes),
        daily_log_bytes: args.daily_log.unwrap_or(current.daily_log_bytes),
        unfunded_state_bytes: args.unfunded_state.unwrap_or(current.unfunded_state_bytes),
        unfunded_daily_log_bytes: args
            .unfunded_daily_log
            .unwrap_or(current.unfunded_daily_log_bytes),
        funded_balance: match &args.funded_balance {
            Some(amount) => parse_mai(amount)?.to_string(),
            None => current.funded_balance.clone(),
        },
    }))
}

/// Adds the limits and their use to the JSON form of a policy. They are null under older rules.
pub(super) fn add_fields(value: &mut Value, policy: &v1::GetPolicyReply) {
    value["retirement"] = json!(retirement(policy).map(|of| {
        json!({ "after_s": of.after_s, "count_max": of.count_max, "bytes_max": of.bytes_max })
    }));
    value["budgets"] = json!(budgets(policy).map(|of| {
        json!({
            "total_state_bytes": of.total_state_bytes, "account_state_bytes": of.account_state_bytes,
            "daily_log_bytes": of.daily_log_bytes, "unfunded_state_bytes": of.unfunded_state_bytes,
            "unfunded_daily_log_bytes": of.unfunded_daily_log_bytes, "funded_balance": of.funded_balance,
        })
    }));
    value["used_state_bytes"] = json!(budgets(policy).map(|_| policy.used_state_bytes));
    value["unfunded_state_bytes"] = json!(budgets(policy).map(|_| policy.unfunded_state_bytes));
}

/// Describes the limits and their use in whole lines, of which there are none under older rules.
pub(super) fn lines(policy: &v1::GetPolicyReply) -> String {
    let Some((retirement, budgets)) = retirement(policy).zip(budgets(policy)) else {
        return String::new();
    };
    format!(
        "{}\n{}\nstate in use: {}, of which unfunded accounts use {}\n",
        describe_retirement(retirement),
        describe_budgets(budgets),
        bytes(policy.used_state_bytes),
        bytes(policy.unfunded_state_bytes)
    )
}

pub(super) fn describe_retirement(policy: &v1::RetirementPolicy) -> String {
    format!(
        "retirement: closed jobs leave memory after {}, or when there are more than {} or they \
         exceed {}",
        format_exact(policy.after_s.into()),
        policy.count_max,
        bytes(policy.bytes_max)
    )
}

pub(super) fn describe_budgets(budgets: &v1::Budgets) -> String {
    let limit = |limit: u64| if limit == 0 { "unlimited".to_owned() } else { bytes(limit) };
    format!(
        "budgets: total state {}, state per account {}, daily log per key {}; all accounts with \
         less than {} MAI together: state {}, daily log {}",
        limit(budgets.total_state_bytes),
        limit(budgets.account_state_bytes),
        limit(budgets.daily_log_bytes),
        wire_mai(&budgets.funded_balance),
        limit(budgets.unfunded_state_bytes),
        limit(budgets.unfunded_daily_log_bytes)
    )
}

fn retirement(policy: &v1::GetPolicyReply) -> Option<&v1::RetirementPolicy> {
    policy.retirement.as_ref().filter(|_| policy.rules_version >= RULES_VERSION)
}

fn budgets(policy: &v1::GetPolicyReply) -> Option<&v1::Budgets> {
    policy.budgets.as_ref().filter(|_| policy.rules_version >= RULES_VERSION)
}

fn too_old(policy: &v1::GetPolicyReply) -> Error {
    Error::refused(format!(
        "nothing was sent, because retirement and budgets need rules version {RULES_VERSION}, and \
         this cluster has version {}",
        policy.rules_version
    ))
    .with_hint(": upgrade all its coordinators, and check the version with `matrixai admin list`")
    .named("cluster_too_old")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const RETIREMENT: v1::RetirementPolicy =
        v1::RetirementPolicy { after_s: 86_400, count_max: 20_000, bytes_max: 16 << 20 };

    fn policy(rules_version: u32) -> v1::GetPolicyReply {
        let budgets = v1::Budgets {
            total_state_bytes: 2 << 30,
            account_state_bytes: 512 << 20,
            funded_balance: "1000000000".to_owned(),
            ..Default::default()
        };
        let (retirement, budgets) = (Some(RETIREMENT), Some(budgets));
        v1::GetPolicyReply { rules_version, retirement, budgets, ..Default::default() }
    }

    #[test]
    fn omitted_options_keep_their_values() {
        let args = RetirementArgs { after_s: Some(0), ..Default::default() };
        assert_eq!(
            set_retirement(&policy(7), &args).unwrap(),
            Kind::SetRetirement(v1::RetirementPolicy { after_s: 0, ..RETIREMENT })
        );
        let args = BudgetsArgs { account_state: Some(0), ..Default::default() };
        let expected = v1::Budgets { account_state_bytes: 0, ..policy(7).budgets.unwrap() };
        assert_eq!(set_budgets(&policy(7), &args).unwrap(), Kind::SetBudgets(expected));
    }

    #[test]
    fn older_rules_have_neither_retirement_nor_budgets() {
        let refusals = [
            set_retirement(&policy(6), &RetirementArgs::default()),
            set_budgets(&policy(6), &BudgetsArgs::default()),
        ];
        assert!(refusals.into_iter().all(|of| of.unwrap_err().name() == "cluster_too_old"));
        assert_eq!(lines(&policy(6)), "");
    }
}
