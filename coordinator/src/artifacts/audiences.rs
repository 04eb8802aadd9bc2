//! The access control lists of artifacts. An artifact without an entry is public, as are all
//! artifacts stored by earlier releases.
//!
//! Each upload adds an audience (a set of readers). The audience is synced before the artifact is
//! renamed into place, so a crash never leaves a private artifact public. The file has lines of the
//! form `artifact owner vault contents`, `artifact everybody` or `artifact gone`; the last cancels
//! the artifact's earlier lines. Start-up drops the lines of deleted artifacts.

use super::{disk::DiskError, quota::Holder};
use matrixai_files::{ORDINARY, Replacement, Survives};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_state::{
    custody::{AccessScope, Contents},
    ids::AccountId,
};
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

/// The maximum number of one account's jobs that can share an artifact. Beyond the limit, the
/// oldest job loses access.
const PER_OWNER_MAX: usize = 32_768;
/// The maximum number of audiences sent to a peer, newest first. Each takes 50 bytes of a message
/// of at most 4 MiB.
const SENT_MAX: usize = 65_536;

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

    const fn owner(self) -> Option<AccountId> {
        match self {
            Self::Everybody => None,
            Self::Of(drawer) => Some(drawer.owner),
        }
    }
}

/// The sets of permitted readers (audiences) that this coordinator has recorded for each artifact.
#[derive(Debug)]
pub(crate) struct Audiences {
    path: PathBuf,
    /// The append-only file. Its lock serialises changes, so readers of the map never wait for the
    /// disk.
    file: Mutex<File>,
    /// The sets of readers that may access each artifact, oldest first.
    entries: RwLock<BTreeMap<Hash, Vec<Audience>>>,
}

impl Audiences {
    /// Loads the recorded audiences of the artifacts that are still stored.
    ///
    /// # Errors
    /// Fails on file system errors. A corrupt line that still identifies its artifact makes the
    /// artifact private to its other audiences.
    pub(super) fn open(path: &Path, held: impl Fn(&Hash) -> bool) -> io::Result<Self> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut entries: BTreeMap<Hash, Vec<Audience>> = BTreeMap::new();
        for (hash, audience) in String::from_utf8_lossy(&bytes).lines().filter_map(read_line) {
            match audience {
                Some(audience) => push(entries.entry(hash).or_default(), audience),
                None => drop(entries.remove(&hash)),
            }
        }
        entries.retain(|hash, _| held(hash));
        let replacement = Replacement::through(path, path.with_extension("new"), ORDINARY)?;
        let mut file = io::BufWriter::new(replacement);
        for (hash, audiences) in &entries {
            audiences
                .iter()
                .try_for_each(|audience| file.write_all(line(hash, *audience).as_bytes()))?;
        }
        file.into_inner()?.commit(Survives::PowerLoss)?;
        let file = Mutex::new(OpenOptions::new().append(true).open(path)?);
        Ok(Self { path: path.to_owned(), file, entries: RwLock::new(entries) })
    }

    /// Whether a reader may read an artifact, given the predicate `opens` that tests the reader's
    /// access to private data.
    pub(crate) fn allows(&self, hash: &Hash, opens: impl Fn(&AccessScope) -> bool) -> bool {
        self.read().get(hash).is_none_or(|audiences| {
            audiences.iter().rev().any(|audience| match audience {
                Audience::Everybody => true,
                Audience::Of(drawer) => opens(drawer),
            })
        })
    }

    /// Returns the holders that the readers of each artifact imply, unless it is public.
    pub(super) fn holders(&self) -> Vec<(Hash, Vec<Holder>)> {
        let holder = |audience: &Audience| match audience {
            Audience::Everybody => None,
            Audience::Of(scope) => Some(Holder::of_vault(scope.owner, scope.vault)),
        };
        self.read()
            .iter()
            .filter_map(|(hash, all)| Some((*hash, all.iter().map(holder).collect::<Option<_>>()?)))
            .collect()
    }

    /// Returns an artifact's audiences for sending to a peer. The list is empty for a public
    /// artifact.
    pub(crate) fn for_peer(&self, hash: &Hash) -> Vec<v1::Audience> {
        let entries = self.read();
        let audiences =
            entries.get(hash).filter(|audiences| !audiences.contains(&Audience::Everybody));
        audiences
            .into_iter()
            .flatten()
            .rev()
            .take(SENT_MAX)
            .map(|audience| audience.to_wire())
            .collect()
    }

    /// Durably records new audiences, then calls `place` to rename the artifact into place. `held`
    /// reports whether the artifact is already stored. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the disk or `place` fails.
    pub(super) fn add<T>(
        &self,
        hash: &Hash,
        new: &[Audience],
        held: impl FnOnce() -> Result<bool, DiskError>,
        place: impl FnOnce() -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let known = self.read().get(hash).cloned();
        let missing: Vec<Audience> = match known {
            None if new.contains(&Audience::Everybody) || held()? => Vec::new(),
            Some(known) if known.contains(&Audience::Everybody) => Vec::new(),
            None => new.to_vec(),
            Some(known) => {
                new.iter().copied().filter(|audience| !known.contains(audience)).collect()
            }
        };
        if !missing.is_empty() {
            let lines: String = missing.iter().map(|audience| line(hash, *audience)).collect();
            // The leading newline ends any partial line left by a failed write.
            let written =
                file.write_all(format!("\n{lines}").as_bytes()).and_then(|()| file.sync_data());
            written.map_err(DiskError::io("write", &self.path))?;
            let mut entries = self.write();
            let audiences = entries.entry(*hash).or_default();
            missing.into_iter().for_each(|audience| push(audiences, audience));
        }
        place()
    }

    /// Removes the access control entries of deleted artifacts. Blocks on disk I/O.
    pub(super) fn prune(&self, held: impl Fn(&Hash) -> bool) {
        let all: Vec<Hash> = self.read().keys().copied().collect();
        for hash in all.into_iter().filter(|hash| !held(hash)) {
            // The check is repeated under the lock, because the artifact may be being stored again.
            let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
            // Without this line, a restart would restore the former readers if the same bytes were
            // later stored for others.
            let line = format!("\n{} gone\n", hex::encode(hash));
            if !held(&hash) && file.write_all(line.as_bytes()).is_ok() {
                self.write().remove(&hash);
            }
        }
        if let Err(error) = self.file.lock().unwrap_or_else(PoisonError::into_inner).sync_data() {
            tracing::warn!(path = %self.path.display(), %error, "could not record deleted \
                artifacts in the access list file");
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<Hash, Vec<Audience>>> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<Hash, Vec<Audience>>> {
        self.entries.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds an audience. At the limit it evicts the same owner's oldest audience, never that of another
/// account.
fn push(audiences: &mut Vec<Audience>, new: Audience) {
    if audiences.len() >= PER_OWNER_MAX {
        let mut own = audiences
            .iter()
            .enumerate()
            .filter(|(_, of)| of.owner() == new.owner())
            .map(|(at, _)| at);
        if let Some(oldest) = own.next().filter(|_| own.count() + 1 >= PER_OWNER_MAX) {
            audiences.remove(oldest);
        }
    }
    // Most artifacts never get a second audience, and a vector would start with room for four.
    if audiences.is_empty() {
        audiences.reserve_exact(1);
    }
    audiences.push(new);
}

fn line(hash: &Hash, audience: Audience) -> String {
    let hash = hex::encode(hash);
    let Audience::Of(AccessScope { owner, vault, contents }) = audience else {
        return format!("{hash} everybody\n");
    };
    format!("{hash} {owner} {} {}\n", hex::encode(vault), contents.as_str())
}

/// Parses a line of the file. The audience is `None` for a line that records a deletion.
fn read_line(line: &str) -> Option<(Hash, Option<Audience>)> {
    const NOBODY: Audience = Audience::Of(AccessScope {
        owner: AccountId([0; 20]),
        vault: [0; 16],
        contents: Contents::Secret,
    });
    let (hash, rest) = line.split_once(' ')?;
    let hash = hex::decode(hash).ok()?.try_into().ok()?;
    let audience = match rest.split(' ').collect::<Vec<_>>()[..] {
        ["gone"] => return Some((hash, None)),
        ["everybody"] => Some(Audience::Everybody),
        [owner, vault, contents] => hex::decode(owner)
            .ok()
            .zip(hex::decode(vault).ok())
            .filter(|(owner, _)| !owner.is_empty())
            .and_then(|(owner, vault)| {
                Audience::from_wire(&v1::Audience { owner, vault, contents: contents.to_owned() })
            }),
        _ => None,
    };
    Some((hash, Some(audience.unwrap_or(NOBODY))))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const fn drawer(owner: u8) -> AccessScope {
        AccessScope { owner: AccountId([owner; 20]), vault: [7; 16], contents: Contents::Given }
    }

    fn readers(audiences: &Audiences, hash: u8) -> Vec<u8> {
        (1..=3).filter(|owner| audiences.allows(&[hash; 32], |of| *of == drawer(*owner))).collect()
    }

    #[test]
    fn audiences_only_grow_and_outlive_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audiences");
        let audiences = Audiences::open(&path, |_| true).unwrap();
        let add = |hash: u8, audience, held| {
            audiences.add(&[hash; 32], &[audience], || Ok(held), || Ok(())).unwrap()
        };
        add(1, Audience::Of(drawer(1)), false);
        add(1, Audience::Of(drawer(2)), true);
        add(2, Audience::Of(drawer(1)), true);
        add(3, Audience::Of(drawer(1)), false);
        add(3, Audience::Everybody, true);
        add(5, Audience::Of(drawer(1)), false);
        write!(audiences.file.lock().unwrap(), "{} 0101", hex::encode([4; 32])).unwrap();
        add(6, Audience::Of(drawer(3)), false);
        drop(audiences);

        let audiences = Audiences::open(&path, |hash| *hash != [5; 32]).unwrap();
        assert_eq!(readers(&audiences, 1), [1, 2]);
        assert_eq!(readers(&audiences, 2), [1, 2, 3], "a public artifact cannot be made private");
        assert_eq!(readers(&audiences, 3), [1, 2, 3], "anyone who has the bytes can publish them");
        assert_eq!(readers(&audiences, 4), [0; 0], "a truncated line grants no access");
        assert_eq!(readers(&audiences, 6), [3], "a truncated line does not corrupt the next line");
        assert_eq!(
            (audiences.for_peer(&[1; 32]).len(), audiences.for_peer(&[3; 32]).len()),
            (2, 0)
        );
        assert!(!audiences.read().contains_key(&[5; 32]));
        audiences.prune(|hash| *hash == [1; 32]);
        assert_eq!(audiences.read().len(), 1);
    }

    #[test]
    fn a_reuploaded_artifact_does_not_regain_its_former_readers_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audiences");
        let audiences = Audiences::open(&path, |_| true).unwrap();
        let add = |hash: u8, audience| {
            audiences.add(&[hash; 32], &[audience], || Ok(false), || Ok(())).unwrap()
        };
        add(1, Audience::Of(drawer(1)));
        add(2, Audience::Of(drawer(1)));
        add(2, Audience::Everybody);
        audiences.prune(|_| false);
        add(1, Audience::Everybody);
        add(2, Audience::Of(drawer(2)));
        drop(audiences);

        let audiences = Audiences::open(&path, |_| true).unwrap();
        assert_eq!(readers(&audiences, 1), [1, 2, 3]);
        assert_eq!(readers(&audiences, 2), [2]);
    }
}
