//! The people who have signed on, and the teams to which the portal has added them.

use super::database::{Store, number_at, remove_unused_cursors};
use crate::{clock_ms, random, sso::Claims};
use matrixai_client::Result;
use rusqlite::{Connection, OptionalExtension as _, Params};
use std::collections::BTreeSet;

/// A person who has signed on.
#[derive(Debug, Clone)]
pub struct Person {
    /// The name of the person's members in the ledger.
    pub label: String,
    pub name: String,
    pub email: String,
    pub signed_on_ms: u64,
    pub memberships: Vec<Membership>,
}

/// A team to which the portal has added a person.
#[derive(Debug, Clone)]
pub struct Membership {
    pub account: Vec<u8>,
    pub team: String,
    /// The status that the portal has last observed in the ledger.
    pub status: MembershipStatus,
    /// The portal's public key for the team at the last time that the member existed.
    pub(crate) portal_key: Vec<u8>,
    /// The ledger time of the latest grant, in ms.
    pub(crate) granted_ms: u64,
}

/// The status of a person in a team.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipStatus {
    Member,
    /// The person has left the team's groups.
    Left,
    /// The team has revoked this person individually.
    Revoked,
    /// The person was revoked because the team has revoked the portal's key.
    RevokedWithPortalKey,
}

impl MembershipStatus {
    /// Returns the name in the database and in JSON output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Member => "member",
            Self::Left => "left",
            Self::Revoked => "revoked",
            Self::RevokedWithPortalKey => "revoked_with_portal_key",
        }
    }

    fn parse(text: &str) -> Self {
        let others = [Self::Member, Self::Left, Self::RevokedWithPortalKey];
        others.into_iter().find(|status| status.as_str() == text).unwrap_or(Self::Revoked)
    }
}

impl Store {
    /// Records a person's current name and address, and returns the label, which is random. A hash
    /// of the subject would still identify the person after an erasure.
    pub(crate) fn save_person(&self, claims: &Claims) -> Result<String> {
        let label = format!("u-{}", hex::encode(random::<8>()?));
        let Claims { issuer, subject, name, email, is_email_verified, .. } = claims;
        self.write(|db| {
            db.query_row(
                "INSERT INTO people VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7) ON CONFLICT (issuer, subject)
                 DO UPDATE SET name = ?4, email = ?5, is_email_verified = ?6, signed_on_ms = ?7 RETURNING label",
                (label, issuer, subject, name, email, is_email_verified, clock_ms().cast_signed()),
                |row| row.get(0),
            )
        })
    }

    pub(crate) fn person_of(&self, claims: &Claims) -> Result<Option<Person>> {
        self.read(|db| {
            Ok(select(db, "issuer = ?1 AND subject = ?2", [&claims.issuer, &claims.subject])?.pop())
        })
    }

    pub(crate) fn people(&self) -> Result<Vec<Person>> {
        self.read(|db| select(db, "TRUE", []))
    }

    /// Returns the people with this label, name or e-mail address.
    pub(crate) fn find_people(&self, text: &str) -> Result<Vec<Person>> {
        self.read(|db| {
            select(
                db,
                "?1 <> '' AND (label = ?1 OR name = ?1 OR email = ?1 COLLATE NOCASE)",
                [text],
            )
        })
    }

    /// Returns `None` unless the portal has added this member. Otherwise it returns the address that
    /// the provider has verified, which is empty if there is none.
    pub(crate) fn verified_email(&self, account: &[u8], label: &str) -> Result<Option<String>> {
        const QUERY: &str = "SELECT iif(is_email_verified, email, '') FROM people JOIN memberships USING (label) WHERE account = ?1 AND label = ?2";
        self.read(|db| db.query_row(QUERY, (account, label), |row| row.get(0)).optional())
    }

    pub(crate) fn add_membership(
        &self,
        label: &str,
        account: &[u8],
        team: &str,
        portal_key: &[u8],
        granted_ms: u64,
    ) -> Result<()> {
        self.write(|db| {
            db.execute(
                "INSERT OR REPLACE INTO memberships (label, account, team, portal_key, granted_ms) VALUES (?1, ?2, ?3, ?4, ?5)",
                (label, account, team, portal_key, granted_ms.cast_signed()),
            )
            .map(drop)
        })
    }

    /// Stores the status and the portal's key of a membership, unless it was removed meanwhile.
    pub(crate) fn update_membership(&self, label: &str, new: &Membership) -> Result<()> {
        self.write(|db| {
            db.execute(
                "UPDATE memberships SET status = ?3, portal_key = ?4 WHERE label = ?1 AND account = ?2",
                (label, &new.account, new.status.as_str(), &new.portal_key),
            )
            .map(drop)
        })
    }

    pub(crate) fn remove_membership(&self, label: &str, account: &[u8]) -> Result<()> {
        self.write(|db| {
            db.execute(
                "DELETE FROM memberships WHERE label = ?1 AND account = ?2",
                (label, account),
            )
            .map(drop)
        })
    }

    /// Returns the ids of the subscriptions of all members with this label.
    pub(crate) fn subscriptions_of_member(&self, label: &str) -> Result<BTreeSet<String>> {
        self.read(|db| {
            db.prepare("SELECT id FROM subscriptions WHERE member = ?1")?
                .query_map([label], |row| row.get(0))?
                .collect()
        })
    }

    /// Deletes the person with this label, and all subscriptions of that member or to this e-mail
    /// address, with their messages. Returns the ids of the subscriptions.
    pub(crate) fn erase(&self, label: Option<&str>, address: &str) -> Result<Vec<String>> {
        let removed = self.write(|db| {
            let removed = db
                .prepare("DELETE FROM subscriptions WHERE member = ?1 OR record ->> '$.target.email' = ?2 COLLATE NOCASE RETURNING id")?
                .query_map((label, address), |row| row.get(0))?
                .collect::<rusqlite::Result<Vec<String>>>()?;
            db.execute("DELETE FROM people WHERE label = ?1", [label])?;
            remove_unused_cursors(db).map(|()| removed)
        })?;
        // Rewriting the file also removes the copies that page splits may have left in unused space.
        self.read(|db| db.execute_batch("VACUUM")).map(|()| removed)
    }
}

fn select(db: &Connection, condition: &str, values: impl Params) -> rusqlite::Result<Vec<Person>> {
    let mut teams = db.prepare(
        "SELECT account, team, status, portal_key, granted_ms FROM memberships WHERE label = ?1 ORDER BY team",
    )?;
    let query = format!(
        "SELECT label, name, email, signed_on_ms FROM people WHERE {condition} ORDER BY name, label"
    );
    db.prepare(&query)?
        .query_map(values, |row| {
            let label: String = row.get(0)?;
            let memberships = teams.query_map([&label], |of| {
                Ok(Membership {
                    account: of.get(0)?,
                    team: of.get(1)?,
                    status: MembershipStatus::parse(&of.get::<_, String>(2)?),
                    portal_key: of.get(3)?,
                    granted_ms: number_at(of, 4)?,
                })
            })?;
            let memberships = memberships.collect::<rusqlite::Result<_>>()?;
            Ok(Person {
                label,
                name: row.get(1)?,
                email: row.get(2)?,
                signed_on_ms: number_at(row, 3)?,
                memberships,
            })
        })?
        .collect()
}
