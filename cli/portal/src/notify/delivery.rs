//! Delivers the outbox. Each subscription has at most one attempt under way and a backoff of its own,
//! so a slow or failing receiver delays only its own messages.

use super::{Notifications, routing::Access};
use crate::{api::Target, blocking, clock_ms, ledger, settings::NotificationSettings};
use matrixai_client::Result;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::task::JoinSet;

/// The maximum number of attempts that are under way, in total and for one account.
const ATTEMPTS_MAX: usize = 256;
const ATTEMPTS_PER_ACCOUNT_MAX: usize = 32;
/// The interval at which the outbox is checked for retries that have become due.
const CHECK_INTERVAL_MS_MAX: u64 = 1_000;
/// The longest pause before an expired key is checked again.
const RENEWAL_CHECK_MS_MAX: u64 = 300_000;

impl Notifications {
    pub(super) async fn deliver(self: Arc<Self>) {
        let interval =
            Duration::from_millis(self.settings.retry_first_ms.min(CHECK_INTERVAL_MS_MAX));
        let (mut attempts, mut busy) =
            (JoinSet::new(), BTreeMap::<String, (tokio::task::Id, Vec<u8>)>::new());
        loop {
            // The scan reports a database that cannot be read.
            for (id, account) in self.shared.store.due(clock_ms()).unwrap_or_default() {
                if busy.len() >= ATTEMPTS_MAX {
                    break;
                }
                if busy.contains_key(&id)
                    || busy.values().filter(|(_, of)| *of == account).count()
                        >= ATTEMPTS_PER_ACCOUNT_MAX
                {
                    continue;
                }
                let (this, subscription) = (Arc::clone(&self), id.clone());
                let task = attempts.spawn(async move {
                    if let Err(error) = this.attempt(&subscription).await {
                        (this.shared.log)(&format!(
                            "A message of the subscription {subscription} is delayed: {error}."
                        ));
                        tokio::time::sleep(Duration::from_millis(this.settings.retry_first_ms))
                            .await;
                    }
                });
                busy.insert(id, (task.id(), account));
            }
            tokio::select! {
                Some(ended) = attempts.join_next_with_id() => {
                    let ended = ended.map_or_else(|error| error.id(), |(task, ())| task);
                    busy.retain(|_, (task, _)| *task != ended);
                }
                () = self.queued.notified() => {}
                () = tokio::time::sleep(interval) => {}
            }
        }
    }

    /// Tries to deliver a subscription's next message. A failure of the receiver is recorded, and is not an error.
    async fn attempt(self: &Arc<Self>, id: &str) -> Result<()> {
        let (client, store) = (&self.shared.client, &self.shared.store);
        let Some((subscription, queued)) = store.subscription(id)?.zip(store.next_message(id)?)
        else {
            return Ok(());
        };
        // A message may have waited for days, so the subscriber's access is checked just before it is sent.
        let account = client.account(&subscription.account).await?;
        let (member, now_ms) = ledger::member(client, &account.id, &subscription.member).await?;
        let (message_id, mut pause_ms) =
            (queued.id.clone(), backoff_ms(&self.settings, subscription.failures));
        let previous_error = subscription.last_error.clone();
        let channel = match subscription.record.target {
            Target::Webhook(_) => "webhook",
            Target::Email(_) => "email",
        };
        let outcome = match self.access(&subscription, &account, member.as_ref(), now_ms)? {
            Access::Ended => return store.unsubscribe(id),
            Access::Expired => {
                pause_ms = pause_ms.min(RENEWAL_CHECK_MS_MAX);
                Err("the subscriber's keys have expired".to_owned())
            }
            Access::Valid => {
                let this = Arc::clone(self);
                let sent = blocking(move || {
                    Ok(match (&subscription.record.target, &this.mailer) {
                        (Target::Webhook(url), _) => {
                            this.webhooks.send(url, &subscription.record.secret, &queued)
                        }
                        (Target::Email(address), Some(mailer)) => {
                            mailer.send(address, &subscription.id, &queued)
                        }
                        (Target::Email(_), None) => {
                            Err("the portal no longer has a mail relay".to_owned())
                        }
                    })
                })
                .await?;
                self.shared.metrics.count_delivery(channel, sent.is_err());
                sent
            }
        };
        // Only changes are logged, because a receiver that stays down is tried for days.
        match (&outcome, previous_error) {
            (Err(reason), previous) if previous.as_ref() != Some(reason) => {
                (self.shared.log)(&format!(
                    "A delivery to the {channel} subscription {id} has failed, and will be retried: {reason}."
                ))
            }
            (Ok(()), Some(_)) => (self.shared.log)(&format!(
                "Deliveries to the {channel} subscription {id} succeed again."
            )),
            _ => {}
        }
        match outcome {
            Ok(()) => store.record_delivery(id, &message_id),
            Err(reason) => store.record_failure(id, &message_id, &reason, clock_ms() + pause_ms),
        }
    }
}

/// Returns the pause after a failure that follows this many others.
fn backoff_ms(settings: &NotificationSettings, failures: u32) -> u64 {
    settings.retry_first_ms.saturating_mul(2u64.saturating_pow(failures)).min(settings.retry_max_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_an_hour() {
        let pauses = [0, 1, 9, 10, 500]
            .map(|failures| backoff_ms(&NotificationSettings::default(), failures));
        assert_eq!(pauses, [5_000, 10_000, 2_560_000, 3_600_000, 3_600_000]);
    }
}
