//! The types, wording and fields of all notifications. `docs/use/notifications.md` lists them.

use crate::{api::Topic, plain, store::Message};
use matrixai_client::{format::short_id, money::wire_mai, v1};
use matrixai_protocol::{
    calendar::{day_of, format_utc},
    money::{exact, units},
};
use serde_json::{Value, json};

/// The share of a daily budget whose spending causes a warning, in percent.
const BUDGET_WARNING_PERCENT: u128 = 90;
/// The type of the message that asks an e-mail address for its confirmation.
pub(super) const CONFIRMATION: &str = "subscription.confirmation";

/// Something that has happened to an account, or a condition that holds for it now.
#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) topic: Topic,
    /// The member whose own work it concerns, which is empty if it concerns only the whole account.
    pub(super) member: String,
    pub(super) message: Message,
}

pub(super) fn job_ended(job: &v1::Job) -> Event {
    let id = hex::encode(&job.id);
    // A training that was stopped is settled too, with the rounds that it has completed.
    let ended_early = job.rounds_ordered > 0;
    let early = if ended_early { " early," } else { "" };
    let summary = format!(
        "The job \"{}\" ({}) has ended{early} in the state {}. {}",
        job.name,
        short_id(&job.id),
        job.state,
        job.reason
    );
    let failed_tasks = job.array.as_ref().map_or(0, |array| array.failed);
    let data = json!({
        "account": hex::encode(&job.owner), "job": id, "name": job.name, "state": job.state,
        "reason": job.reason, "ended_early": ended_early, "member": job.member, "project": job.project,
        "closed": job.closed, "fault": job.fault, "failed_tasks": failed_tasks,
    });
    Event {
        topic: Topic::Jobs,
        member: job.member.clone(),
        message: message("job.ended", id, job.closed_ms, summary.trim_end(), data),
    }
}

pub(super) fn machine_offline(machine: &v1::Machine, now_ms: u64) -> Event {
    let id = hex::encode(&machine.id);
    let summary = format!("The machine {} has gone offline.", short_id(&machine.id));
    let data = json!({ "account": hex::encode(&machine.owner), "machine": id });
    Event {
        topic: Topic::Machines,
        member: String::new(),
        message: message("machine.offline", format!("{id}/{now_ms}"), now_ms, &summary, data),
    }
}

/// Describes the opening of a dispute, or its verdict. `member` has submitted the disputed job.
pub(super) fn dispute(
    account: &[u8],
    dispute: &v1::Dispute,
    member: &str,
    is_verdict: bool,
) -> Event {
    let subject = format!("{} of the job {}", dispute.subject, short_id(&dispute.job));
    let (kind, at_ms, summary) = if is_verdict {
        (
            "dispute.decided",
            dispute.decided_ms.max(dispute.opened_ms),
            format!("The dispute about {subject} has the verdict {}.", dispute.verdict),
        )
    } else {
        ("dispute.opened", dispute.opened_ms, format!("A dispute about {subject} has been opened."))
    };
    let id = hex::encode(&dispute.id);
    let mut data = json!({ "account": hex::encode(account), "dispute": id, "job": hex::encode(&dispute.job), "subject": dispute.subject });
    if is_verdict {
        data["verdict"] = json!(dispute.verdict);
    }
    Event {
        topic: Topic::Disputes,
        member: member.to_owned(),
        message: message(kind, id, at_ms, &summary, data),
    }
}

pub(super) fn rental_expiring(rental: &v1::Agreement, member: &str, now_ms: u64) -> Event {
    let summary = format!(
        "The rental {} of the machine {} ends at {}.",
        short_id(&rental.id),
        short_id(&rental.machine),
        timestamp(rental.end_ms)
    );
    let data = json!({
        "account": hex::encode(&rental.buyer), "agreement": hex::encode(&rental.id), "order": hex::encode(&rental.order),
        "machine": hex::encode(&rental.machine), "ends": timestamp(rental.end_ms),
    });
    // A renewal changes the duration, so its end is announced again.
    let key = format!("{}/{}", hex::encode(&rental.id), rental.duration_s);
    Event {
        topic: Topic::Rentals,
        member: member.to_owned(),
        message: message("rental.expiring", key, now_ms, &summary, data),
    }
}

/// Returns a condition for each member that has spent most of its budget today.
pub(super) fn low_budgets(members: &[v1::Member], now_ms: u64) -> Vec<Event> {
    let low = |member: &v1::Member| {
        let (budget, spent) =
            (units(&member.terms.as_ref()?.daily_budget), units(&member.spent_today));
        if budget == 0 || spent.saturating_mul(100) < budget.saturating_mul(BUDGET_WARNING_PERCENT)
        {
            return None;
        }
        let (name, budget, spent) = (&member.name, exact(budget), exact(spent));
        let summary = format!(
            "The member \"{name}\" has used {spent} MAI of its daily budget of {budget} MAI."
        );
        let data = json!({ "member": name, "daily_budget": budget, "spent_today": spent });
        let key = format!("{}/{name}", day_of(now_ms));
        Some(Event {
            topic: Topic::Budgets,
            member: name.clone(),
            message: message("budget.low", key, now_ms, &summary, data),
        })
    };
    members.iter().filter_map(low).collect()
}

pub(super) fn low_balance(account: &v1::Account, threshold: u128, now_ms: u64) -> Option<Event> {
    let (balance, limit) = (wire_mai(&account.balance), exact(threshold));
    let summary = format!(
        "The account {} has {balance} MAI, which is less than {limit} MAI.",
        short_id(&account.id)
    );
    let data =
        json!({ "account": hex::encode(&account.id), "balance": balance, "threshold": limit });
    let message = message("balance.low", day_of(now_ms).to_string(), now_ms, &summary, data);
    (units(&account.balance) < threshold).then(|| Event {
        topic: Topic::Budgets,
        member: String::new(),
        message,
    })
}

pub(super) fn test(account: &[u8], key: String, now_ms: u64) -> Message {
    message(
        "subscription.test",
        key,
        now_ms,
        "This is a test of your notifications.",
        json!({ "account": hex::encode(account) }),
    )
}

/// Asks for a confirmation. The message has no text that the subscriber has chosen, so it is useless as spam.
pub(super) fn confirmation(account: &[u8], code: &str, now_ms: u64) -> Message {
    let data = json!({ "account": hex::encode(account), "code": code });
    message(
        CONFIRMATION,
        String::new(),
        now_ms,
        "Please confirm your address for notifications.",
        data,
    )
}

/// Formats a time as in RFC 3339, in UTC.
pub(super) fn timestamp(ms: u64) -> String {
    format_utc(ms).replace(' ', "T") + "Z"
}

fn message(kind: &str, key: String, at_ms: u64, summary: &str, data: Value) -> Message {
    Message { kind: kind.to_owned(), key, at_ms, summary: plain(summary), data }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_follows_rfc_3339() {
        assert_eq!(timestamp(1_614_265_330_999), "2021-02-25T15:02:10Z");
    }

    #[test]
    fn a_stopped_training_does_not_look_complete() {
        let job = |rounds_ordered| v1::Job {
            state: "settled".into(),
            rounds_ordered,
            ..Default::default()
        };
        let [whole, stopped] = [0, 12].map(|rounds| job_ended(&job(rounds)).message);
        assert_eq!([&whole.data["ended_early"], &stopped.data["ended_early"]], [false, true]);
        assert!(stopped.summary.contains("ended early") && !whole.summary.contains("early"));
    }

    #[test]
    fn a_budget_is_low_from_nine_tenths() {
        let member = |(budget, spent): (&str, &str)| v1::Member {
            name: format!("{spent}/{budget}"),
            terms: Some(v1::MemberTerms { daily_budget: budget.into(), ..Default::default() }),
            spent_today: spent.into(),
            ..Default::default()
        };
        let members = [("100", "89"), ("100", "90"), ("0", "0")].map(member);
        assert_eq!(
            Vec::from_iter(low_budgets(&members, 0).into_iter().map(|of| of.member)),
            ["90/100"]
        );
    }
}
