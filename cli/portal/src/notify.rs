//! Notifications, which are derived from the cluster's lists and delivered at least once.
//!
//! `scan` reads what has changed since an account's stored position, `routing` decides who hears of
//! it, and one transaction then stores the new position together with the messages. `delivery` empties
//! that outbox. A crash therefore repeats a scan or a delivery, but never skips one.

mod delivery;
mod events;
mod mail;
mod quotas;
mod requests;
mod routing;
mod scan;
mod webhook;

#[cfg(test)]
pub(crate) use routing::tests::subscription as test_subscription;

use crate::{
    Settings, clock_ms,
    settings::NotificationSettings,
    shared::Shared,
    store::{Message, Subscription},
};
use matrixai_client::{Result, v1};
use routing::{Access, Routed};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The interval at which old messages and unconfirmed addresses are removed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Notifications {
    shared: Arc<Shared>,
    settings: NotificationSettings,
    /// The time for which a person who has signed on is still notified after the last key has expired.
    sign_on_grace_ms: u64,
    webhooks: webhook::Webhooks,
    mailer: Option<mail::Mailer>,
    quotas: Mutex<quotas::DailyQuotas>,
    /// Wakes the delivery when a message has been queued.
    queued: Notify,
}

impl Notifications {
    /// Starts to follow the cluster and to deliver messages, if the settings enable notifications.
    pub(crate) fn start(shared: Arc<Shared>, all: &Settings) -> Result<Option<Arc<Self>>> {
        let Some(settings) = all.notifications.clone() else { return Ok(None) };
        let notifications = Arc::new(Self {
            shared,
            sign_on_grace_ms: all.sso.as_ref().map_or(0, |sso| sso.notify_after_expiry_ms),
            webhooks: webhook::Webhooks::new(&settings.allowed_networks),
            mailer: all.mail.as_ref().map(mail::Mailer::new).transpose()?,
            quotas: Mutex::default(),
            queued: Notify::new(),
            settings,
        });
        tokio::spawn(Arc::clone(&notifications).follow());
        tokio::spawn(Arc::clone(&notifications).deliver());
        Ok(Some(notifications))
    }

    async fn follow(self: Arc<Self>) {
        let (mut reported, mut expired_at) = (BTreeSet::new(), Instant::now());
        loop {
            let mut failures = BTreeSet::new();
            match self.shared.store.subscribed_accounts() {
                Ok(accounts) => {
                    for account in accounts {
                        failures
                            .extend(self.poll(&account).await.err().map(|error| error.to_string()));
                    }
                }
                Err(error) => failures.extend([error.to_string()]),
            }
            if expired_at.elapsed() > EXPIRY_INTERVAL {
                expired_at = Instant::now();
                match self.shared.store.expire(clock_ms(), self.settings.give_up_after_ms) {
                    Ok(0) => {}
                    Ok(count) => (self.shared.log)(&format!(
                        "The portal has given up {count} messages to failing receivers."
                    )),
                    Err(error) => failures.extend([error.to_string()]),
                }
            }
            for failure in failures.difference(&reported) {
                (self.shared.log)(&format!("Notifications are delayed: {failure}."));
            }
            reported = failures;
            tokio::time::sleep(Duration::from_millis(self.settings.poll_interval_ms)).await;
        }
    }

    /// Queues the messages about all that has happened to an account since its last poll.
    async fn poll(&self, id: &[u8]) -> Result<()> {
        let Shared { client, store, .. } = &*self.shared;
        let Some(from) = store.cursor(id)? else { return Ok(()) };
        let now_ms = client.ledger_ms().await?;
        let (to, events) = scan::changes(client, id, &from, now_ms).await?;
        // The subscriptions are read after the lists, so that one that is added meanwhile misses nothing.
        let subscriptions = store.subscriptions_of(id)?;
        let (account, members) = (client.account(id).await?, client.members(id).await?);
        let mut conditions = events::low_budgets(&members, now_ms);
        conditions.extend(
            scan::expiring_rentals(
                client,
                id,
                &subscriptions,
                (now_ms, self.settings.rental_warning_ms),
            )
            .await?,
        );
        let members: BTreeMap<&str, &v1::Member> =
            members.iter().map(|of| (of.name.as_str(), of)).collect();
        let (mut messages, mut warnings) = (Vec::<(String, Message)>::new(), Vec::new());
        for subscription in subscriptions {
            let member = members.get(subscription.member.as_str()).copied();
            if self.access(&subscription, &account, member, now_ms)? == Access::Ended {
                store.unsubscribe(&subscription.id)?;
                continue;
            }
            let routed: Routed =
                routing::route(&subscription, (&account, member), (&events, &conditions), now_ms);
            messages.extend(
                routed.messages.into_iter().map(|message| (subscription.id.clone(), message)),
            );
            if routed.warnings != subscription.warnings {
                warnings.push((subscription.id, routed.warnings));
            }
        }
        if to != from || !messages.is_empty() || !warnings.is_empty() {
            store.advance(id, (&from, &to), &messages, &warnings)?;
            self.queued.notify_one();
        }
        Ok(())
    }

    fn access(
        &self,
        subscription: &Subscription,
        account: &v1::Account,
        member: Option<&v1::Member>,
        now_ms: u64,
    ) -> Result<Access> {
        let access = routing::access(subscription, account, member, now_ms);
        if access == Access::Expired
            && self.shared.store.verified_email(&account.id, &subscription.member)?.is_some()
        {
            return Ok(routing::access(
                subscription,
                account,
                member,
                now_ms.saturating_sub(self.sign_on_grace_ms),
            ));
        }
        Ok(access)
    }
}
