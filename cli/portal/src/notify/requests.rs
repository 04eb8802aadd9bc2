//! Handles the signed requests with which accounts and members manage their subscriptions.

use super::{Notifications, events, routing::is_limited, scan, webhook};
use crate::{
    api::{NOTIFY_METHOD, NotifyReply, NotifyRequest, SubscriptionView, Target, Topic},
    blocking, code_digest,
    errors::parse,
    ledger, lock, random, random_code, refusal,
    store::{Subscription, SubscriptionRecord},
};
use matrixai_client::{Result, v1};
use matrixai_proto::envelope;
use matrixai_protocol::money::exact;
use prost::Message as _;
use std::sync::Arc;

/// The maximum number of confirmations in a UTC day to one address, and on behalf of one member.
const CONFIRMATIONS_PER_ADDRESS_MAX: u32 = 3;
const CONFIRMATIONS_PER_MEMBER_MAX: u32 = 10;
/// The maximum number of test messages of one member in a UTC day.
const TESTS_PER_MEMBER_MAX: u32 = 100;
/// The minimum length of a shortened id, which is the same as for the ledger's ids.
const PREFIX_DIGITS_MIN: usize = 4;

/// The signer of a request.
struct Caller {
    account: v1::Account,
    key: Vec<u8>,
}

impl Caller {
    /// Returns the member's name, which is empty for the account's own key.
    fn name(&self) -> &str {
        self.account.member.as_ref().map_or("", |member| &member.name)
    }

    fn owns(&self, subscription: &Subscription) -> bool {
        let is_same = match &self.account.member {
            Some(member) => member.created_ms == subscription.record.member_created_ms,
            None => hex::encode(&self.key) == subscription.record.key,
        };
        is_same && subscription.member == self.name()
    }

    /// Whether the caller may list and remove a subscription of its account.
    fn manages(&self, subscription: &Subscription) -> bool {
        let is_admin = |member| ledger::role(member) == "admin" && !subscription.member.is_empty();
        self.owns(subscription) || self.account.member.as_ref().is_none_or(is_admin)
    }

    /// Describes a subscription. Addresses are personal and URLs may hold secrets, so others see neither.
    fn view(&self, of: &Subscription) -> SubscriptionView {
        let target = match &of.record.target {
            target if self.owns(of) => target.clone(),
            Target::Webhook(_) => Target::Webhook(String::new()),
            Target::Email(_) => Target::Email(String::new()),
        };
        SubscriptionView {
            id: of.id.clone(),
            member: of.member.clone(),
            target,
            topics: of.record.topics.clone(),
            balance_below: of.record.balance_below.map(exact),
            confirmed: of.confirmation.is_none(),
            pending: of.pending,
            delivered: of.delivered,
            dropped: of.dropped,
            last_error: of.last_error.clone(),
        }
    }
}

impl Notifications {
    /// Handles an encoded envelope whose payload is a [`NotifyRequest`].
    pub(crate) async fn handle(self: &Arc<Self>, body: &[u8]) -> Result<NotifyReply> {
        let (caller, payload, now_ms) = self.authenticate(body).await?;
        let store = &self.shared.store;
        let mut listed = store.subscriptions_of(&caller.account.id)?;
        listed.retain(|of| caller.manages(of));
        let affected = match parse::<NotifyRequest>(&payload)? {
            NotifyRequest::Add { target, topics, balance_below } => {
                let is_same = |other: &Target| match (other, &target) {
                    (Target::Email(old), Target::Email(new)) => old.eq_ignore_ascii_case(new),
                    (old, new) => old == new,
                };
                if listed.iter().any(|of| caller.owns(of) && is_same(&of.record.target)) {
                    return Err(refusal(
                        "subscription_exists",
                        "You have already subscribed this receiver. Remove that subscription first.",
                    ));
                }
                return self.add(&caller, target, topics, balance_below).await;
            }
            NotifyRequest::List => listed,
            NotifyRequest::Remove { id } => {
                let found = find_by_prefix(listed, &id)?;
                store.unsubscribe(&found.id)?;
                vec![found]
            }
            NotifyRequest::Test { id } => {
                listed.retain(|of| caller.owns(of));
                let found = find_by_prefix(listed, &id)?;
                if found.confirmation.is_some() {
                    return Err(refusal(
                        "unconfirmed_address",
                        "Confirm the address first, with the command in the e-mail that it has received.",
                    ));
                }
                lock(&self.quotas).take(
                    &[&found.account, found.member.as_bytes()],
                    TESTS_PER_MEMBER_MAX,
                    "tests for one member",
                )?;
                store.enqueue_now(
                    &found.id,
                    &events::test(&found.account, hex::encode(random::<16>()?), now_ms),
                )?;
                self.queued.notify_one();
                vec![found]
            }
            NotifyRequest::Confirm { code } => {
                let is_match = |of: &Subscription| {
                    caller.owns(of) && of.confirmation == Some(code_digest(of.id.as_bytes(), &code))
                };
                let found = listed.into_iter().find(is_match).ok_or_else(|| {
                    refusal(
                        "wrong_code",
                        "None of your addresses waits for this code. A code is valid for one day.",
                    )
                })?;
                store.confirm(&found.id)?;
                vec![Subscription { confirmation: None, ..found }]
            }
        };
        Ok(NotifyReply {
            subscriptions: affected.iter().map(|of| caller.view(of)).collect(),
            secret: None,
        })
    }

    /// Returns the signer and the payload of a fresh envelope, and the ledger time.
    async fn authenticate(&self, body: &[u8]) -> Result<(Caller, Vec<u8>, u64)> {
        let client = &self.shared.client;
        let is_valid = |of: &v1::Envelope| {
            of.method == NOTIFY_METHOD
                && of.cluster_id == client.cluster_id()
                && envelope::verify(of).is_ok()
        };
        let signed = v1::Envelope::decode(body).ok().filter(is_valid).ok_or_else(|| {
            refusal(
                "bad_signature",
                "The request is not an envelope that was signed for this cluster's portal.",
            )
        })?;
        let (account, now_ms) =
            (ledger::account_of_key(client, &signed.key).await?, client.ledger_ms().await?);
        let is_fresh =
            (now_ms + 1..=now_ms + envelope::EXPIRY_AHEAD_MS_MAX).contains(&signed.expires_ms);
        if !is_fresh
            || !self.shared.store.use_request(&signed.signature, signed.expires_ms, now_ms)?
        {
            return Err(refusal(
                "stale_request",
                "The request has expired or was already used. Run the command again.",
            ));
        }
        Ok((Caller { account, key: signed.key }, signed.payload, now_ms))
    }

    async fn add(
        self: &Arc<Self>,
        caller: &Caller,
        target: Target,
        topics: Vec<Topic>,
        balance_below: Option<String>,
    ) -> Result<NotifyReply> {
        let (client, store, account) = (&self.shared.client, &self.shared.store, &caller.account);
        if account.suspended {
            return Err(refusal(
                "account_suspended",
                "A suspended account cannot add subscriptions.",
            ));
        }
        let (topics, balance_below) =
            selection(is_limited(account.member.as_ref()), &topics, balance_below)?;
        let code = self.check_target(caller, &target).await?;
        let since_ms = ledger::member(client, &account.id, caller.name()).await?.1;
        let start = scan::start(client, &account.id, since_ms).await?;
        let (id, secret) = (hex::encode(random::<8>()?), random()?);
        let shown_secret =
            matches!(target, Target::Webhook(_)).then(|| webhook::secret_text(&secret));
        let member_created_ms = account.member.as_ref().map_or(0, |member| member.created_ms);
        let record = SubscriptionRecord {
            target,
            topics,
            balance_below,
            secret,
            key: hex::encode(&caller.key),
            member_created_ms,
            since_ms,
        };
        let confirmation = code.as_ref().map(|code| code_digest(id.as_bytes(), code));
        let new = Subscription {
            confirmation,
            ..Subscription::new(id, account.id.clone(), caller.name().to_owned(), record)
        };
        store.subscribe(
            &new,
            &start,
            code.map(|code| events::confirmation(&account.id, &code, since_ms)).as_ref(),
        )?;
        self.queued.notify_one();
        Ok(NotifyReply { subscriptions: vec![caller.view(&new)], secret: shown_secret })
    }

    /// Checks a new receiver, and returns the code with which it must be confirmed, if it must.
    async fn check_target(
        self: &Arc<Self>,
        caller: &Caller,
        target: &Target,
    ) -> Result<Option<String>> {
        let address = match target {
            Target::Email(address) => address,
            Target::Webhook(url) => {
                let (this, url) = (Arc::clone(self), url.clone());
                return blocking(move || this.webhooks.check(&url)).await.map(|()| None);
            }
        };
        let mailer = self.mailer.as_ref().ok_or_else(|| {
            refusal("mail_disabled", "This portal has no mail relay, and sends only webhooks.")
        })?;
        mailer.check(address)?;
        let verified = self.shared.store.verified_email(&caller.account.id, caller.name())?;
        if verified.is_some_and(|verified| verified.eq_ignore_ascii_case(address)) {
            return Ok(None);
        }
        let mut quotas = lock(&self.quotas);
        quotas.take(
            &[&caller.account.id, caller.name().as_bytes()],
            CONFIRMATIONS_PER_MEMBER_MAX,
            "confirmations for one member",
        )?;
        quotas.take(
            &[address.to_ascii_lowercase().as_bytes()],
            CONFIRMATIONS_PER_ADDRESS_MAX,
            "confirmations to one address",
        )?;
        random_code().map(Some)
    }
}

/// Returns the only subscription whose id starts with these digits.
fn find_by_prefix(mut listed: Vec<Subscription>, digits: &str) -> Result<Subscription> {
    let digits = digits.to_ascii_lowercase();
    listed.retain(|of| of.id.starts_with(&digits));
    let reason = match listed.pop() {
        _ if digits.len() < PREFIX_DIGITS_MIN => "A shortened id needs at least four digits.",
        Some(found) if listed.is_empty() => return Ok(found),
        Some(_) => "The ids of several subscriptions start with these digits.",
        None => "You have no subscription with this id.",
    };
    Err(refusal("unknown_subscription", format!("{reason} `matrixai notify list` shows the ids.")))
}

/// Validates the topics and the balance's threshold of a new subscription.
fn selection(
    is_limited: bool,
    wanted: &[Topic],
    balance_below: Option<String>,
) -> Result<(Vec<Topic>, Option<u128>)> {
    if is_limited && (wanted.contains(&Topic::Machines) || balance_below.is_some()) {
        return Err(refusal(
            "beyond_role",
            "A member with the role submit is notified only of its own work, and not of the team's machines or balance.",
        ));
    }
    let is_selected = |topic: &Topic| {
        wanted.contains(topic) || wanted.is_empty() && !(is_limited && *topic == Topic::Machines)
    };
    let topics: Vec<Topic> = Topic::ALL.into_iter().filter(is_selected).collect();
    let threshold = |text: String| {
        let amount = text
            .parse::<u128>()
            .ok()
            .filter(|amount| *amount > 0 && topics.contains(&Topic::Budgets));
        amount.ok_or_else(|| refusal("bad_request", "A threshold of the balance must be greater than zero, and needs the kind `budgets`."))
    };
    let balance_below = balance_below.map(threshold).transpose()?;
    Ok((topics, balance_below))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notify::routing::tests::subscription;

    #[test]
    fn a_shortened_id_must_be_unique_and_have_four_digits() {
        let find = |digits| {
            let listed = ["abcd01", "abcd12", "ef0123"]
                .map(|id| Subscription { id: id.to_owned(), ..subscription("") });
            find_by_prefix(listed.into(), digits).map_or(String::new(), |found| found.id)
        };
        assert_eq!(["abcd01", "ABCD1", "ef01"].map(find), ["abcd01", "abcd12", "ef0123"]);
        assert_eq!(["abcd", "ef0", "", "0123"].map(find), [""; 4]);
    }
}
