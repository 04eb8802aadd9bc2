//! The access control lists of artifacts. An artifact without an entry is public, as are all
//! artifacts stored before format 3.
//!
//! Each upload adds an audience (a set of readers) in the transaction that adds the artifact, so a
//! crash never leaves a private artifact public.

use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_state::{
    custody::{AccessScope, Contents},
    ids::AccountId,
};
use rusqlite::{Connection, params};
use std::collections::BTreeSet;

/// The maximum number of one account's jobs that can share an artifact. Beyond the limit, the
/// oldest job loses access.
const PER_OWNER_MAX: i64 = 32_768;
/// The maximum number of audiences sent to a peer, newest first. Each takes 50 bytes of a message
/// of at most 4 MiB.
const SENT_MAX: usize = 65_536;
/// The scope that no key can open.
pub(super) const NOBODY: AccessScope =
    AccessScope { owner: AccountId([0; 20]), vault: [0; 16], contents: Contents::Secret };

/// A set of readers of an artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Everybody,
    /// The readers that have access to this class of a job's private data.
    Of(AccessScope),
}

impl Audience {
    /// Converts from the protobuf form. Returns `None` if the message is invalid.
    pub(crate) fn from_wire(wire: &v1::Audience) -> Option<Self> {
        if *wire == v1::Audience::default() {
            return Some(Self::Everybody);
        }
        let contents =
            Contents::ALL.into_iter().find(|contents| contents.as_str() == wire.contents)?;
        let (owner, vault) =
            (wire.owner.as_slice().try_into().ok()?, wire.vault.as_slice().try_into().ok()?);
        Some(Self::Of(AccessScope { owner: AccountId(owner), vault, contents }))
    }

    pub(crate) fn to_wire(self) -> v1::Audience {
        let Self::Of(AccessScope { owner, vault, contents }) = self else {
            return v1::Audience::default();
        };
        v1::Audience {
            owner: owner.0.to_vec(),
            vault: vault.to_vec(),
            contents: contents.as_str().to_owned(),
        }
    }
}

/// The scopes that may read one artifact, newest first. A public artifact has none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Readers(Vec<AccessScope>);

impl Readers {
    /// Reads an artifact's list. Nobody may read an unknown artifact, because the caller may have opened
    /// it just before it was deleted.
    pub(super) fn of(catalog: &Connection, hash: &Hash) -> rusqlite::Result<Self> {
        let mut query = catalog.prepare_cached(
            "SELECT owner, vault, contents, position FROM audiences WHERE hash = ?1 UNION ALL \
             SELECT zeroblob(20), zeroblob(16), 'secret', 0 \
             WHERE NOT EXISTS (SELECT 1 FROM objects WHERE hash = ?1) ORDER BY 4 DESC",
        )?;
        let scopes = query.query_map([hash], |row| {
            let (owner, vault, name) = (row.get(0)?, row.get(1)?, row.get_ref(2)?.as_str().ok());
            let contents = Contents::ALL.into_iter().find(|of| Some(of.as_str()) == name);
            let scope = |contents| AccessScope { owner: AccountId(owner), vault, contents };
            Ok(contents.map_or(NOBODY, scope))
        })?;
        scopes.collect::<Result<_, _>>().map(Self)
    }

    /// Whether a reader may read the artifact, given the predicate `opens` that tests the reader's
    /// access to private data.
    pub(crate) fn allows(&self, opens: impl Fn(&AccessScope) -> bool) -> bool {
        self.0.is_empty() || self.0.iter().any(opens)
    }

    pub(crate) fn scopes(&self) -> &[AccessScope] {
        &self.0
    }

    /// Returns the audiences for sending to a peer. The list is empty for a public artifact.
    pub(crate) fn for_peer(&self) -> Vec<v1::Audience> {
        self.0.iter().take(SENT_MAX).map(|scope| Audience::Of(*scope).to_wire()).collect()
    }
}

/// Adds audiences to an artifact, and returns those that change its list. An artifact that `is_known` to
/// be public stays so.
pub(super) fn add(
    catalog: &Connection,
    hash: &Hash,
    new: &[Audience],
    is_known: bool,
) -> rusqlite::Result<Vec<Audience>> {
    if new.contains(&Audience::Everybody) {
        let removed =
            catalog.prepare_cached("DELETE FROM audiences WHERE hash = ?1")?.execute([hash])?;
        return Ok(Vec::from_iter((removed > 0).then_some(Audience::Everybody)));
    }
    let mut scopes: Vec<AccessScope> = (new.iter())
        .filter_map(|of| if let Audience::Of(scope) = of { Some(*scope) } else { None })
        .collect();
    if is_known && let [scope] = scopes[..] {
        // This is every upload's case, and a list can have tens of thousands of rows.
        let mut query = catalog.prepare_cached(
            "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM audiences WHERE hash = ?1) OR EXISTS \
             (SELECT 1 FROM audiences WHERE hash = ?1 AND vault = ?2 AND owner = ?3 AND contents = ?4)",
        )?;
        if query.exists(params![hash, scope.vault, scope.owner.0, scope.contents.as_str()])? {
            scopes.clear();
        }
    } else if is_known {
        let key = |scope: &AccessScope| (scope.owner, scope.vault, scope.contents.as_str());
        let known: BTreeSet<_> = Readers::of(catalog, hash)?.0.iter().map(key).collect();
        scopes.retain(|scope| !known.is_empty() && !known.contains(&key(scope)));
    }
    let mut crowded = BTreeSet::new();
    for scope in &scopes {
        crowded.extend((push(catalog, hash, scope)? > PER_OWNER_MAX).then_some(scope.owner));
    }
    // Only an owner's own oldest scopes are evicted, and never those of another account.
    for owner in crowded {
        let mut evict = catalog.prepare_cached(
            "DELETE FROM audiences WHERE hash = ?1 AND owner = ?2 AND position <= (SELECT position \
             FROM audiences WHERE hash = ?1 AND owner = ?2 ORDER BY position DESC LIMIT 1 OFFSET ?3)",
        )?;
        evict.execute(params![hash, owner.0, PER_OWNER_MAX])?;
    }
    Ok(scopes.into_iter().map(Audience::Of).collect())
}

/// Appends a scope, and returns its position.
pub(super) fn push(
    catalog: &Connection,
    hash: &Hash,
    scope: &AccessScope,
) -> rusqlite::Result<i64> {
    let position: i64 = catalog
        .prepare_cached("SELECT coalesce(max(position), 0) + 1 FROM audiences WHERE hash = ?1")?
        .query_row([hash], |row| row.get(0))?;
    catalog
        .prepare_cached("INSERT INTO audiences VALUES (?1, ?2, ?3, ?4, ?5)")?
        .execute(params![hash, position, scope.owner.0, scope.vault, scope.contents.as_str()])?;
    Ok(position)
}
