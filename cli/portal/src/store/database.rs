//! The schema, the connection and its transactions.

use crate::lock;
use matrixai_client::{Error, Result};
use matrixai_platform::fs::{PRIVATE, create_private_dir_all, open};
use rusqlite::{Connection, Row, Transaction, TransactionBehavior, types::Type};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::{File, OpenOptions},
    path::Path,
    sync::Mutex,
    time::Duration,
};

const FILE: &str = "portal.sqlite";
const SCHEMA_VERSION: u32 = 2;
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
const SCHEMA: &str = "
    CREATE TABLE cluster (id BLOB NOT NULL);
    CREATE TABLE people (
        label TEXT PRIMARY KEY, issuer TEXT NOT NULL, subject TEXT NOT NULL, name TEXT NOT NULL,
        email TEXT NOT NULL, is_email_verified INTEGER NOT NULL, signed_on_ms INTEGER NOT NULL,
        UNIQUE (issuer, subject));
    -- The accounts to which the portal has added a person. A row without a member in the ledger
    -- means that the team has revoked the person.
    CREATE TABLE memberships (
        label TEXT NOT NULL REFERENCES people ON DELETE CASCADE, account BLOB NOT NULL, team TEXT NOT NULL,
        PRIMARY KEY (label, account));
    CREATE TABLE cursors (account BLOB PRIMARY KEY, state TEXT NOT NULL);
    CREATE TABLE subscriptions (
        id TEXT PRIMARY KEY, account BLOB NOT NULL, member TEXT NOT NULL, record TEXT NOT NULL,
        confirmation TEXT, added_ms INTEGER NOT NULL, warnings TEXT NOT NULL DEFAULT '{}',
        due_ms INTEGER NOT NULL DEFAULT 0, failures INTEGER NOT NULL DEFAULT 0, last_error TEXT,
        pending INTEGER NOT NULL DEFAULT 0, delivered INTEGER NOT NULL DEFAULT 0,
        dropped INTEGER NOT NULL DEFAULT 0);
    CREATE INDEX subscriptions_by_account ON subscriptions (account, member);
    CREATE INDEX subscriptions_by_due ON subscriptions (due_ms) WHERE pending > 0;
    CREATE TABLE outbox (
        id TEXT NOT NULL UNIQUE, subscription TEXT NOT NULL REFERENCES subscriptions ON DELETE CASCADE,
        message TEXT NOT NULL, queued_ms INTEGER NOT NULL, attempts INTEGER NOT NULL DEFAULT 0);
    CREATE INDEX outbox_by_subscription ON outbox (subscription, attempts);
    CREATE INDEX outbox_by_age ON outbox (queued_ms);
    CREATE TRIGGER count_queued AFTER INSERT ON outbox BEGIN
        UPDATE subscriptions SET pending = pending + 1 WHERE id = NEW.subscription; END;
    CREATE TRIGGER count_removed AFTER DELETE ON outbox BEGIN
        UPDATE subscriptions SET pending = pending - 1 WHERE id = OLD.subscription; END;
    CREATE TABLE used_requests (id BLOB PRIMARY KEY, expires_ms INTEGER NOT NULL);
    CREATE INDEX used_requests_by_expiry ON used_requests (expires_ms);
";
/// The changes from version 1 of the schema to version 2.
const SCHEMA_2: &str = "
    ALTER TABLE memberships ADD COLUMN portal_key BLOB NOT NULL DEFAULT x'';
    ALTER TABLE memberships ADD COLUMN status TEXT NOT NULL DEFAULT 'member';
    ALTER TABLE memberships ADD COLUMN granted_ms INTEGER NOT NULL DEFAULT 0;
";

#[derive(Debug)]
pub(crate) struct Store(Mutex<Connection>);

impl Store {
    /// Opens the database in a directory, and creates both for this user alone if necessary.
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let path = directory.join(FILE);
        let created = create_private_dir_all(directory);
        // Closing any descriptor of the file would release SQLite's locks, so this one is closed first.
        created
            .and_then(|()| private_file(&path).map(drop))
            .map_err(|error| Error::local(&format!("create {}", path.display()), error))?;
        let connection = Connection::open(&path).map_err(failed)?;
        connection.busy_timeout(BUSY_TIMEOUT).map_err(failed)?;
        let pragmas = "PRAGMA secure_delete = ON; PRAGMA foreign_keys = ON; PRAGMA synchronous = EXTRA; PRAGMA temp_store = MEMORY;";
        connection.execute_batch(pragmas).map_err(failed)?;
        let store = Self(Mutex::new(connection));
        let version: u32 = store.write(|db| {
            let version = db.query_row("PRAGMA user_version", [], |row| row.get(0))?;
            if version == 0 {
                db.execute_batch(SCHEMA)?;
            }
            if version < SCHEMA_VERSION {
                db.execute_batch(&format!("{SCHEMA_2} PRAGMA user_version = {SCHEMA_VERSION};"))?;
            }
            Ok(version)
        })?;
        if version > SCHEMA_VERSION {
            return Err(Error::usage(format!(
                "{} was written by a newer release: upgrade this program",
                path.display()
            )));
        }
        Ok(store)
    }

    /// Opens the database of a portal that has run before.
    pub(crate) fn open_existing(directory: &Path) -> Result<Self> {
        if !directory.join(FILE).is_file() {
            return Err(Error::usage(format!(
                "{} has no readable database of a portal",
                directory.display()
            ))
            .with_hint(": run this command as the user of `matrixai portal serve`"));
        }
        Self::open(directory)
    }

    /// Ties the database to a cluster, so that its positions and members are never applied to another one.
    pub(crate) fn bind_to(&self, cluster_id: &[u8]) -> Result<()> {
        let stored: Vec<u8> = self.write(|db| {
            db.execute(
                "INSERT INTO cluster SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM cluster)",
                [cluster_id],
            )?;
            db.query_row("SELECT id FROM cluster", [], |row| row.get(0))
        })?;
        if stored != cluster_id {
            return Err(Error::usage(format!(
                "the portal's data directory belongs to the cluster {}",
                hex::encode(stored)
            ))
            .with_hint(": name that cluster with --cluster, or use another directory")
            .named("other_cluster"));
        }
        Ok(())
    }

    /// Records a signed request until it expires. Returns false if it has been seen before.
    pub(crate) fn use_request(&self, id: &[u8], expires_ms: u64, now_ms: u64) -> Result<bool> {
        self.write(|db| {
            db.execute("DELETE FROM used_requests WHERE expires_ms < ?1", [now_ms.cast_signed()])?;
            Ok(db.execute(
                "INSERT OR IGNORE INTO used_requests VALUES (?1, ?2)",
                (id, expires_ms.cast_signed()),
            )? == 1)
        })
    }

    pub(super) fn read<T>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> Result<T> {
        query(&lock(&self.0)).map_err(failed)
    }

    /// Runs one transaction, which is durable when this function returns.
    pub(super) fn write<T>(
        &self,
        change: impl FnOnce(&Transaction<'_>) -> rusqlite::Result<T>,
    ) -> Result<T> {
        let mut connection = lock(&self.0);
        let transaction =
            connection.transaction_with_behavior(TransactionBehavior::Immediate).map_err(failed)?;
        let result = change(&transaction).map_err(failed)?;
        transaction.commit().map_err(failed).map(|()| result)
    }
}

/// Opens a file, and creates it with access for this user alone if necessary.
pub(crate) fn private_file(path: &Path) -> std::io::Result<File> {
    // Windows cannot lock a file that is open only for appending.
    open(OpenOptions::new().create(true).read(true).append(true), path, PRIVATE)
}

fn failed(error: rusqlite::Error) -> Error {
    Error::local("use the portal's database", error)
}

pub(super) fn to_json(value: &impl Serialize) -> rusqlite::Result<String> {
    serde_json::to_string(value)
        .map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))
}

pub(super) fn json_at<T: DeserializeOwned>(row: &Row<'_>, column: usize) -> rusqlite::Result<T> {
    serde_json::from_str(&row.get::<_, String>(column)?).map_err(|error| {
        rusqlite::Error::FromSqlConversionFailure(column, Type::Text, error.into())
    })
}

pub(super) fn number_at(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

pub(super) fn remove_unused_cursors(db: &Connection) -> rusqlite::Result<()> {
    db.execute("DELETE FROM cursors WHERE account NOT IN (SELECT account FROM subscriptions)", [])
        .map(drop)
}
