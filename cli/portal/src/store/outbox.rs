//! The durable queue of messages. A message leaves it only after its receiver has accepted it, or
//! when it is counted as dropped.

use super::database::{Store, json_at, remove_unused_cursors, to_json};
use crate::clock_ms;
use matrixai_client::Result;
use matrixai_protocol::{calendar::DAY_MS, sha256};
use rusqlite::{Connection, OptionalExtension as _};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum number of waiting messages of one subscription, and of all subscriptions.
const PENDING_MAX: i64 = 10_000;
const TOTAL_PENDING_MAX: i64 = 1_000_000;
/// The number of messages that a subscription can queue even if others have filled the outbox.
const PENDING_GUARANTEED: i64 = 16;
/// The time within which an e-mail address must be confirmed.
const CONFIRMATION_MS_MAX: u64 = DAY_MS;

/// A notification, in a form that is independent of its receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The event's type, such as `job.ended`.
    pub(crate) kind: String,
    /// A text that tells this event from all others of its type.
    pub(crate) key: String,
    /// The ledger time of the event.
    pub(crate) at_ms: u64,
    /// A sentence that describes the event.
    pub(crate) summary: String,
    /// The event's fields, as a JSON object.
    pub(crate) data: Value,
}

/// A message in the outbox. Its id is the same in every attempt.
#[derive(Debug, Clone)]
pub(crate) struct Queued {
    pub(crate) id: String,
    pub(crate) message: Message,
}

/// The counts of all subscriptions together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OutboxTotals {
    pub(crate) subscriptions: i64,
    /// The subscriptions with waiting messages whose last attempt has failed.
    pub(crate) failing_subscriptions: i64,
    pub(crate) waiting_messages: i64,
    pub(crate) dropped_messages: i64,
}

impl Store {
    pub(crate) fn outbox_totals(&self) -> Result<OutboxTotals> {
        const QUERY: &str = "SELECT count(*), count(*) FILTER (WHERE failures > 0 AND pending > 0),
            coalesce(sum(pending), 0), coalesce(sum(dropped), 0) FROM subscriptions";
        self.read(|db| {
            db.query_row(QUERY, [], |row| {
                Ok(OutboxTotals {
                    subscriptions: row.get(0)?,
                    failing_subscriptions: row.get(1)?,
                    waiting_messages: row.get(2)?,
                    dropped_messages: row.get(3)?,
                })
            })
        })
    }

    /// Queues a message, and ends its subscription's backoff.
    pub(crate) fn enqueue_now(&self, subscription: &str, message: &Message) -> Result<()> {
        self.write(|db| {
            db.execute("UPDATE subscriptions SET due_ms = 0 WHERE id = ?1", [subscription])?;
            enqueue(db, [(subscription, message)])
        })
    }

    /// Returns the subscriptions with a message that is due, each with its account. Those whose
    /// last attempt succeeded come first.
    pub(crate) fn due(&self, now_ms: u64) -> Result<Vec<(String, Vec<u8>)>> {
        const QUERY: &str = "SELECT id, account FROM subscriptions WHERE pending > 0 AND due_ms <= ?1 ORDER BY failures > 0, due_ms";
        self.read(|db| {
            db.prepare_cached(QUERY)?
                .query_map([now_ms.cast_signed()], |row| Ok((row.get(0)?, row.get(1)?)))?
                .collect()
        })
    }

    /// Returns the oldest of the messages with the fewest attempts, so that one message that its
    /// receiver always rejects does not block the others.
    pub(crate) fn next_message(&self, subscription: &str) -> Result<Option<Queued>> {
        const QUERY: &str = "SELECT id, message FROM outbox WHERE subscription = ?1 ORDER BY attempts, rowid LIMIT 1";
        self.read(|db| {
            db.query_row(QUERY, [subscription], |row| {
                Ok(Queued { id: row.get(0)?, message: json_at(row, 1)? })
            })
            .optional()
        })
    }

    pub(crate) fn record_delivery(&self, subscription: &str, message: &str) -> Result<()> {
        self.write(|db| {
            db.execute("DELETE FROM outbox WHERE id = ?1", [message])?;
            db.execute(
                "UPDATE subscriptions SET delivered = delivered + 1, failures = 0, last_error = NULL, due_ms = ?2 WHERE id = ?1",
                (subscription, clock_ms().cast_signed()),
            )
            .map(drop)
        })
    }

    pub(crate) fn record_failure(
        &self,
        subscription: &str,
        message: &str,
        reason: &str,
        retry_ms: u64,
    ) -> Result<()> {
        self.write(|db| {
            db.execute("UPDATE outbox SET attempts = attempts + 1 WHERE id = ?1", [message])?;
            db.execute(
                "UPDATE subscriptions SET failures = failures + 1, last_error = ?2, due_ms = ?3 WHERE id = ?1",
                (subscription, reason, retry_ms.cast_signed()),
            )
            .map(drop)
        })
    }

    /// Deletes the addresses that were not confirmed in time, and gives up the messages that have waited
    /// for `give_up_after_ms` at a failing receiver. Returns the number of those messages.
    pub(crate) fn expire(&self, now_ms: u64, give_up_after_ms: u64) -> Result<usize> {
        const IS_EXPIRED: &str =
            "queued_ms < ?1 AND subscription IN (SELECT id FROM subscriptions WHERE failures > 0)";
        let before = |ms: u64| [now_ms.saturating_sub(ms).cast_signed()];
        self.write(|db| {
            db.execute("DELETE FROM subscriptions WHERE confirmation IS NOT NULL AND added_ms < ?1", before(CONFIRMATION_MS_MAX))?;
            remove_unused_cursors(db)?;
            let count = format!(
                "UPDATE subscriptions SET dropped = dropped + expired.number FROM
                 (SELECT subscription, count(*) AS number FROM outbox WHERE {IS_EXPIRED} GROUP BY subscription) AS expired
                 WHERE id = expired.subscription"
            );
            db.execute(&count, before(give_up_after_ms))?;
            db.execute(&format!("DELETE FROM outbox WHERE {IS_EXPIRED}"), before(give_up_after_ms))
        })
    }
}

/// Queues messages for those of their subscriptions that still exist. A full queue counts them as dropped.
pub(super) fn enqueue<'a>(
    db: &Connection,
    messages: impl IntoIterator<Item = (&'a str, &'a Message)>,
) -> rusqlite::Result<()> {
    let mut total: i64 = db.query_row(
        "SELECT coalesce(sum(pending), 0) FROM subscriptions WHERE pending > 0",
        [],
        |row| row.get(0),
    )?;
    let mut insert = db.prepare_cached(
        "INSERT OR IGNORE INTO outbox (id, subscription, message, queued_ms) SELECT ?1, id, ?3, ?4 FROM subscriptions WHERE id = ?2 AND pending < ?5",
    )?;
    for (subscription, message) in messages {
        let digest = sha256(&[
            subscription.as_bytes(),
            message.kind.as_bytes(),
            b"/",
            message.key.as_bytes(),
        ]);
        let id = format!("msg_{}", hex::encode(&digest[..16]));
        let limit = if total < TOTAL_PENDING_MAX { PENDING_MAX } else { PENDING_GUARANTEED };
        if insert.execute((id, subscription, to_json(message)?, clock_ms().cast_signed(), limit))?
            == 1
        {
            total += 1;
        } else {
            db.execute(
                "UPDATE subscriptions SET dropped = dropped + 1 WHERE id = ?1 AND pending >= ?2",
                (subscription, limit),
            )?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cursor::Cursor, notify::test_subscription};

    fn messages(subscription: &str, count: i64) -> Vec<(String, Message)> {
        let message = |key: i64| Message {
            kind: "job.ended".into(),
            key: key.to_string(),
            at_ms: 1,
            summary: String::new(),
            data: Value::Null,
        };
        (0..count).map(|key| (subscription.to_owned(), message(key))).collect()
    }

    fn store_with(count: i64) -> (tempfile::TempDir, Store, String) {
        let directory = tempfile::tempdir().unwrap();
        let (store, new, cursor) =
            (Store::open(directory.path()).unwrap(), test_subscription(""), Cursor::default());
        store.subscribe(&new, &cursor, None).unwrap();
        store.advance(&new.account, (&cursor, &cursor), &messages(&new.id, count), &[]).unwrap();
        (directory, store, new.id)
    }

    fn counts(store: &Store, id: &str) -> [u64; 3] {
        let of = store.subscription(id).unwrap().unwrap();
        [of.pending, of.delivered, of.dropped]
    }

    #[test]
    fn a_full_queue_counts_what_it_drops() {
        let (_directory, store, id) = store_with(10_003);
        assert_eq!(counts(&store, &id), [10_000, 0, 3]);
        let totals = store.outbox_totals().unwrap();
        assert_eq!([totals.waiting_messages, totals.dropped_messages], [10_000, 3]);
    }

    #[test]
    fn a_rejected_message_waits_behind_the_others_and_is_finally_given_up() {
        let (_directory, store, id) = store_with(2);
        let (first, now_ms) = (store.next_message(&id).unwrap().unwrap(), clock_ms());
        // An outage of the portal itself must not expire messages that were never tried.
        assert_eq!(store.expire(now_ms + 2 * DAY_MS, DAY_MS).unwrap(), 0);
        store.record_failure(&id, &first.id, "500", now_ms + 100).unwrap();
        assert_eq!([now_ms + 99, now_ms + 100].map(|ms| store.due(ms).unwrap().len()), [0, 1]);
        let second = store.next_message(&id).unwrap().unwrap();
        assert_eq!([&first.message.key, &second.message.key], ["0", "1"]);
        store.record_delivery(&id, &second.id).unwrap();
        assert_eq!(store.next_message(&id).unwrap().unwrap().id, first.id);
        store.record_failure(&id, &first.id, "500", now_ms).unwrap();
        assert_eq!(store.expire(now_ms, DAY_MS).unwrap(), 0);
        assert_eq!(store.expire(now_ms + 2 * DAY_MS, DAY_MS).unwrap(), 1);
        assert_eq!(counts(&store, &id), [0, 1, 1]);
    }
}
