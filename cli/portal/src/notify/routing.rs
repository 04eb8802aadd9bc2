//! Decides which events a subscription receives, and whether its subscriber may still receive any.

use super::events::{self, Event};
use crate::{
    ledger,
    store::{Message, Subscription, Warnings},
};
use matrixai_client::v1;
use matrixai_protocol::calendar::DAY_MS;
use serde_json::json;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Valid,
    /// All of the member's keys have expired. Messages wait, because a key can be renewed.
    Expired,
    /// The member was revoked, or the account's key was replaced.
    Ended,
}

#[derive(Debug)]
pub(super) struct Routed {
    pub(super) messages: Vec<Message>,
    pub(super) warnings: Warnings,
}

/// Returns the subscriber's access. `member` is the account's current member of the subscriber's name.
pub(super) fn access(
    subscription: &Subscription,
    account: &v1::Account,
    member: Option<&v1::Member>,
    now_ms: u64,
) -> Access {
    if subscription.member.is_empty() {
        // A key is often replaced because it was stolen, and the thief may have subscribed.
        return if hex::encode(&account.key) == subscription.record.key {
            Access::Valid
        } else {
            Access::Ended
        };
    }
    match member.filter(|member| member.created_ms == subscription.record.member_created_ms) {
        Some(member) if member.keys.iter().any(|key| now_ms < ledger::expiry_ms(key)) => {
            Access::Valid
        }
        Some(_) => Access::Expired,
        None => Access::Ended,
    }
}

/// Whether a subscriber hears only of its own work. `None` stands for the account's own key.
pub(super) fn is_limited(member: Option<&v1::Member>) -> bool {
    member.is_some_and(|member| !matches!(ledger::role(member), "read" | "admin"))
}

/// Returns a subscription's messages for the new events, and for the conditions of which it has not been warned.
pub(super) fn route(
    subscription: &Subscription,
    (account, member): (&v1::Account, Option<&v1::Member>),
    (events, conditions): (&[Event], &[Event]),
    now_ms: u64,
) -> Routed {
    let record = &subscription.record;
    let is_wanted = |event: &&Event| {
        subscription.confirmation.is_none()
            && record.topics.contains(&event.topic)
            && (!is_limited(member) || event.member == subscription.member)
    };
    let events =
        events.iter().filter(is_wanted).filter(|event| event.message.at_ms >= record.since_ms);
    let mut messages: Vec<Message> = events.map(|event| event.message.clone()).collect();
    let mut warnings = subscription.warnings.clone();
    let balance =
        record.balance_below.and_then(|threshold| events::low_balance(account, threshold, now_ms));
    let current: Vec<(String, &Message)> = (conditions.iter().chain(&balance).filter(is_wanted))
        .map(|Event { message, .. }| (format!("{}/{}", message.kind, message.key), message))
        .collect();
    // A warning outlasts its condition, so that a balance that crosses its threshold repeatedly is reported once.
    warnings.retain(|key, forgotten_ms| {
        now_ms < *forgotten_ms || current.iter().any(|(of, _)| of == key)
    });
    for (key, message) in current {
        warnings.entry(key).or_insert_with(|| {
            messages.push(message.clone());
            now_ms + DAY_MS
        });
    }
    messages
        .iter_mut()
        .for_each(|message| message.data["account"] = json!(hex::encode(&account.id)));
    Routed { messages, warnings }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::{
        api::{Target, Topic},
        store::SubscriptionRecord,
    };

    pub(crate) fn subscription(member: &str) -> Subscription {
        let record = SubscriptionRecord {
            target: Target::Email("ann@example.org".into()),
            topics: Topic::ALL.into(),
            balance_below: Some(10),
            secret: [0; 32],
            key: "07".into(),
            member_created_ms: 5,
            since_ms: 100,
        };
        Subscription::new("s".into(), vec![1; 20], member.into(), record)
    }

    fn member(role: &str) -> v1::Member {
        v1::Member {
            terms: Some(v1::MemberTerms { role: role.into(), ..Default::default() }),
            keys: [200, 300]
                .map(|expires_ms| v1::DelegatedKey { expires_ms, ..Default::default() })
                .into(),
            created_ms: 5,
            ..Default::default()
        }
    }

    fn account(balance: &str) -> v1::Account {
        v1::Account { id: vec![1; 20], key: vec![7], balance: balance.into(), ..Default::default() }
    }

    #[test]
    fn a_submitter_hears_only_of_its_own_work_since_it_has_subscribed() {
        let job = |(id, member, closed_ms): (u8, &str, u64)| {
            events::job_ended(&v1::Job {
                id: vec![id],
                member: member.into(),
                closed_ms,
                ..Default::default()
            })
        };
        let events = [(1, "ann", 99), (2, "ann", 100), (3, "bob", 100), (4, "", 100)].map(job);
        let keys = |subscription: &Subscription, role| {
            let routed =
                route(subscription, (&account("0"), Some(&member(role))), (&events, &[]), 100);
            Vec::from_iter(routed.messages.into_iter().map(|of| of.key))
        };
        let ann = subscription("ann");
        assert_eq!(keys(&ann, "submit"), ["02"]);
        assert_eq!(keys(&ann, "admin"), ["02", "03", "04", "0"]);
        assert!(
            keys(&Subscription { confirmation: Some(String::new()), ..ann }, "admin").is_empty()
        );
    }

    #[test]
    fn a_low_balance_is_reported_once_a_day() {
        let mut own = subscription("");
        let counts = [("10", 100), ("9", 200), ("9", 300), ("50", 400), ("1", 500), ("1", DAY_MS)]
            .map(|(balance, now_ms)| {
                let routed = route(&own, (&account(balance), None), (&[], &[]), now_ms);
                own.warnings = routed.warnings;
                routed.messages.len()
            });
        assert_eq!(counts, [0, 1, 0, 0, 0, 1]);
    }

    #[test]
    fn access_ends_with_the_member_or_the_accounts_key() {
        let (ann, account, current) = (subscription("ann"), account("0"), member("submit"));
        let namesake = v1::Member { created_ms: 6, ..current.clone() };
        assert_eq!(access(&ann, &account, Some(&current), 299), Access::Valid);
        assert_eq!(access(&ann, &account, Some(&current), 300), Access::Expired);
        assert_eq!(access(&ann, &account, Some(&namesake), 0), Access::Ended);
        assert_eq!(access(&ann, &account, None, 0), Access::Ended);
        assert_eq!(access(&subscription(""), &account, None, 0), Access::Valid);
        assert_eq!(
            access(&subscription(""), &v1::Account { key: vec![8], ..account }, None, 0),
            Access::Ended
        );
    }
}
