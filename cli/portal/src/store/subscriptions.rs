//! Subscriptions, and each subscribed account's position in the cluster's lists.

use super::{
    database::{Store, json_at, number_at, remove_unused_cursors, to_json},
    outbox::{self, Message},
};
use crate::{
    api::{Target, Topic},
    clock_ms,
    cursor::Cursor,
    refusal,
};
use matrixai_client::Result;
use rusqlite::{Connection, OptionalExtension as _, Params};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of subscriptions of one member, of one account and of all accounts.
const PER_MEMBER_MAX: i64 = 16;
const PER_ACCOUNT_MAX: i64 = 20_000;
const TOTAL_MAX: i64 = 100_000;

/// The conditions of which a subscription has been warned, each with the ledger time at which it is forgotten.
pub(crate) type Warnings = BTreeMap<String, u64>;

/// The part of a subscription that never changes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SubscriptionRecord {
    pub(crate) target: Target,
    pub(crate) topics: Vec<Topic>,
    /// The threshold of the account's balance, in minor units.
    pub(crate) balance_below: Option<u128>,
    /// The key with which a webhook's messages are signed.
    pub(crate) secret: [u8; 32],
    /// The key that has subscribed, in hexadecimal.
    pub(crate) key: String,
    /// The creation time of the member, which tells it from a later member of the same name.
    pub(crate) member_created_ms: u64,
    /// The ledger time before which no event is reported.
    pub(crate) since_ms: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Subscription {
    pub(crate) id: String,
    pub(crate) account: Vec<u8>,
    /// The member's name, which is empty for the account's own key.
    pub(crate) member: String,
    pub(crate) record: SubscriptionRecord,
    /// The digest of the code that an e-mail address still has to confirm.
    pub(crate) confirmation: Option<String>,
    pub(crate) warnings: Warnings,
    /// The number of failed attempts since the last success.
    pub(crate) failures: u32,
    pub(crate) last_error: Option<String>,
    pub(crate) pending: u64,
    pub(crate) delivered: u64,
    pub(crate) dropped: u64,
}

impl Subscription {
    pub(crate) fn new(
        id: String,
        account: Vec<u8>,
        member: String,
        record: SubscriptionRecord,
    ) -> Self {
        Self {
            id,
            account,
            member,
            record,
            confirmation: None,
            warnings: Warnings::new(),
            failures: 0,
            last_error: None,
            pending: 0,
            delivered: 0,
            dropped: 0,
        }
    }
}

impl Store {
    /// Adds a subscription with an optional first message. `start` becomes the account's position
    /// unless it has one.
    pub(crate) fn subscribe(
        &self,
        new: &Subscription,
        start: &Cursor,
        first: Option<&Message>,
    ) -> Result<()> {
        let Subscription { id, account, member, record, confirmation, .. } = new;
        let exceeded = self.write(|db| {
            let counts: [i64; 3] = db.query_row(
                "SELECT count(*) FILTER (WHERE member = ?2), count(*), (SELECT count(*) FROM subscriptions) FROM subscriptions WHERE account = ?1",
                (account, member),
                |row| Ok([row.get(0)?, row.get(1)?, row.get(2)?]),
            )?;
            let limits = [("A member", PER_MEMBER_MAX), ("An account", PER_ACCOUNT_MAX), ("The portal", TOTAL_MAX)];
            if let Some((limit, _)) = limits.into_iter().zip(counts).find(|((_, limit), count)| count >= limit) {
                return Ok(Some(limit));
            }
            db.execute(
                "INSERT INTO subscriptions (id, account, member, record, confirmation, added_ms) VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
                (id, account, member, to_json(record)?, confirmation, clock_ms().cast_signed()),
            )?;
            db.execute("INSERT OR IGNORE INTO cursors VALUES (?1, ?2)", (account, to_json(start)?))?;
            outbox::enqueue(db, first.map(|message| (id.as_str(), message))).map(|()| None)
        })?;
        exceeded.map_or(Ok(()), |(holder, limit)| {
            Err(refusal(
                "too_many_subscriptions",
                format!("{holder} can have at most {limit} subscriptions. Remove one first."),
            ))
        })
    }

    pub(crate) fn subscription(&self, id: &str) -> Result<Option<Subscription>> {
        self.read(|db| Ok(select(db, "id = ?1", [id])?.pop()))
    }

    pub(crate) fn subscriptions_of(&self, account: &[u8]) -> Result<Vec<Subscription>> {
        self.read(|db| select(db, "account = ?1", [account]))
    }

    /// Marks an address as confirmed. Its confirmation is no longer sent if it still waits for a retry.
    pub(crate) fn confirm(&self, id: &str) -> Result<()> {
        self.write(|db| {
            db.execute("DELETE FROM outbox WHERE subscription = ?1", [id])?;
            db.execute("UPDATE subscriptions SET confirmation = NULL WHERE id = ?1", [id]).map(drop)
        })
    }

    /// Deletes a subscription with its messages.
    pub(crate) fn unsubscribe(&self, id: &str) -> Result<()> {
        self.write(|db| {
            db.execute("DELETE FROM subscriptions WHERE id = ?1", [id])
                .and_then(|_| remove_unused_cursors(db))
        })
    }

    pub(crate) fn subscribed_accounts(&self) -> Result<Vec<Vec<u8>>> {
        self.read(|db| {
            db.prepare("SELECT account FROM cursors")?.query_map([], |row| row.get(0))?.collect()
        })
    }

    pub(crate) fn cursor(&self, account: &[u8]) -> Result<Option<Cursor>> {
        self.read(|db| cursor(db, account))
    }

    /// Moves an account's position, and queues the messages that the move has produced, in one
    /// transaction. Nothing happens if the position is no longer `from`.
    pub(crate) fn advance(
        &self,
        account: &[u8],
        (from, to): (&Cursor, &Cursor),
        messages: &[(String, Message)],
        warnings: &[(String, Warnings)],
    ) -> Result<()> {
        self.write(|db| {
            if cursor(db, account)?.as_ref() != Some(from) {
                return Ok(());
            }
            db.execute(
                "UPDATE cursors SET state = ?2 WHERE account = ?1",
                (account, to_json(to)?),
            )?;
            for (id, warnings) in warnings {
                db.execute(
                    "UPDATE subscriptions SET warnings = ?2 WHERE id = ?1",
                    (id, to_json(warnings)?),
                )?;
            }
            outbox::enqueue(db, messages.iter().map(|(id, message)| (id.as_str(), message)))
        })
    }
}

fn cursor(db: &Connection, account: &[u8]) -> rusqlite::Result<Option<Cursor>> {
    db.query_row("SELECT state FROM cursors WHERE account = ?1", [account], |row| json_at(row, 0))
        .optional()
}

fn select(
    db: &Connection,
    condition: &str,
    values: impl Params,
) -> rusqlite::Result<Vec<Subscription>> {
    let query = format!(
        "SELECT id, account, member, record, confirmation, warnings, failures, last_error, pending, delivered, dropped
         FROM subscriptions WHERE {condition} ORDER BY added_ms, id"
    );
    db.prepare_cached(&query)?
        .query_map(values, |row| {
            Ok(Subscription {
                id: row.get(0)?,
                account: row.get(1)?,
                member: row.get(2)?,
                record: json_at(row, 3)?,
                confirmation: row.get(4)?,
                warnings: json_at(row, 5)?,
                failures: row.get(6)?,
                last_error: row.get(7)?,
                pending: number_at(row, 8)?,
                delivered: number_at(row, 9)?,
                dropped: number_at(row, 10)?,
            })
        })?
        .collect()
}
