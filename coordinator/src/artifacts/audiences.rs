//! Who may read which artifact. One of which nothing is noted is everybody's, as all those of earlier versions are.
//!
//! Whoever stores an artifact's bytes adds an audience. That is synced before the artifact gets its name, so no crash leaves a private one
//! without. The file has lines `artifact owner vault contents`, `artifact everybody`, or `artifact gone`, which ends
//! those before it; each start leaves out those of artifacts that are gone.

use super::disk::DiskError;
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_state::{
    custody::{Contents, AccessScope},
    ids::AccountId,
};
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

/// Jobs of one account that can be given the same artifact; beyond that the oldest no longer read it.
const OF_ONE_OWNER_MAX: usize = 32_768;
/// Audiences that another coordinator is told at once, the newest first: 50 bytes each, in a message of at most 4 MiB.
const TOLD_MAX: usize = 65_536;

/// Some readers of an artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Everybody,
    /// Whoever opens this drawer.
    Of(AccessScope),
}

impl Audience {
    /// None for what is no audience.
    pub(crate) fn read(wire: &v1::Audience) -> Option<Self> {
        if *wire == v1::Audience::default() {
            return Some(Self::Everybody);
        }
        let contents = Contents::ALL.into_iter().find(|contents| contents.as_str() == wire.contents)?;
        let (owner, vault) = (wire.owner.as_slice().try_into().ok()?, wire.vault.as_slice().try_into().ok()?);
        Some(Self::Of(AccessScope { owner: AccountId(owner), vault, contents }))
    }

    pub(crate) fn wire(self) -> v1::Audience {
        let Self::Of(AccessScope { owner, vault, contents }) = self else { return v1::Audience::default() };
        v1::Audience { owner: owner.0.to_vec(), vault: vault.to_vec(), contents: contents.as_str().to_owned() }
    }

    const fn owner(self) -> Option<AccountId> {
        match self {
            Self::Everybody => None,
            Self::Of(drawer) => Some(drawer.owner),
        }
    }
}

/// What this coordinator has noted.
#[derive(Debug)]
pub(crate) struct Audiences {
    path: PathBuf,
    /// Held while anything changes, so that readers wait for no disk.
    file: Mutex<File>,
    /// The oldest first.
    noted: RwLock<BTreeMap<Hash, Vec<Audience>>>,
}

impl Audiences {
    /// Reads what earlier starts have noted, as far as its artifacts are still held.
    ///
    /// # Errors
    /// Those of the file system. A damaged line that still names its artifact closes that to everybody but its other audiences.
    pub(super) fn open(path: &Path, held: impl Fn(&Hash) -> bool) -> io::Result<Self> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut noted: BTreeMap<Hash, Vec<Audience>> = BTreeMap::new();
        for (hash, audience) in String::from_utf8_lossy(&bytes).lines().filter_map(read_line) {
            match audience {
                Some(audience) => push(noted.entry(hash).or_default(), audience),
                None => drop(noted.remove(&hash)),
            }
        }
        noted.retain(|hash, _| held(hash));
        let new = path.with_extension("new");
        let mut file = io::BufWriter::new(File::create(&new)?);
        for (hash, audiences) in &noted {
            audiences.iter().try_for_each(|audience| file.write_all(line(hash, *audience).as_bytes()))?;
        }
        file.into_inner()?.sync_all()?;
        fs::rename(&new, path)?;
        path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())?;
        let file = Mutex::new(OpenOptions::new().append(true).open(path)?);
        Ok(Self { path: path.to_owned(), file, noted: RwLock::new(noted) })
    }

    /// Whether somebody who opens these drawers may read an artifact, if it is here.
    pub(crate) fn admit(&self, hash: &Hash, opens: impl Fn(&AccessScope) -> bool) -> bool {
        self.read().get(hash).is_none_or(|audiences| {
            audiences.iter().rev().any(|audience| match audience {
                Audience::Everybody => true,
                Audience::Of(drawer) => opens(drawer),
            })
        })
    }

    /// What another coordinator is told of an artifact; nothing if it is everybody's.
    pub(crate) fn told(&self, hash: &Hash) -> Vec<v1::Audience> {
        let noted = self.read();
        let audiences = noted.get(hash).filter(|audiences| !audiences.contains(&Audience::Everybody));
        audiences.into_iter().flatten().rev().take(TOLD_MAX).map(|audience| audience.wire()).collect()
    }

    /// Notes audiences for good, and then lets `place` give the artifact its name. `held`: whether it has one already. Blocks.
    ///
    /// # Errors
    /// Those of the disk, and of `place`.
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
            Some(known) => new.iter().copied().filter(|audience| !known.contains(audience)).collect(),
        };
        if !missing.is_empty() {
            let lines: String = missing.iter().map(|audience| line(hash, *audience)).collect();
            // A write that failed may have left half a line.
            let written = file.write_all(format!("\n{lines}").as_bytes()).and_then(|()| file.sync_data());
            written.map_err(DiskError::io("write", &self.path))?;
            let mut noted = self.write();
            let audiences = noted.entry(*hash).or_default();
            missing.into_iter().for_each(|audience| push(audiences, audience));
        }
        place()
    }

    /// Forgets those of artifacts that are gone. Blocks.
    pub(super) fn tidy(&self, held: impl Fn(&Hash) -> bool) {
        let all: Vec<Hash> = self.read().keys().copied().collect();
        for hash in all.into_iter().filter(|hash| !held(hash)) {
            // It may be on its way back just now.
            let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
            // Without the line, its former readers would be back after a restart if the same bytes are stored for others.
            let line = format!("\n{} gone\n", hex::encode(hash));
            if !held(&hash) && file.write_all(line.as_bytes()).is_ok() {
                self.write().remove(&hash);
            }
        }
        if let Err(error) = self.file.lock().unwrap_or_else(PoisonError::into_inner).sync_data() {
            tracing::warn!(path = %self.path.display(), %error, "artifacts that are gone could not be noted");
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<Hash, Vec<Audience>>> {
        self.noted.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<Hash, Vec<Audience>>> {
        self.noted.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Nobody can push out another account's.
fn push(audiences: &mut Vec<Audience>, new: Audience) {
    if audiences.len() >= OF_ONE_OWNER_MAX {
        let mut own = audiences.iter().enumerate().filter(|(_, of)| of.owner() == new.owner()).map(|(at, _)| at);
        if let Some(oldest) = own.next().filter(|_| own.count() + 1 >= OF_ONE_OWNER_MAX) {
            audiences.remove(oldest);
        }
    }
    audiences.push(new);
}

fn line(hash: &Hash, audience: Audience) -> String {
    let hash = hex::encode(hash);
    let Audience::Of(AccessScope { owner, vault, contents }) = audience else { return format!("{hash} everybody\n") };
    format!("{hash} {owner} {} {}\n", hex::encode(vault), contents.as_str())
}

/// No audience: the artifact was gone.
fn read_line(line: &str) -> Option<(Hash, Option<Audience>)> {
    const NOBODY: Audience =
        Audience::Of(AccessScope { owner: AccountId([0; 20]), vault: [0; 16], contents: Contents::Secret });
    let (hash, rest) = line.split_once(' ')?;
    let hash = hex::decode(hash).ok()?.try_into().ok()?;
    let audience = match rest.split(' ').collect::<Vec<_>>()[..] {
        ["gone"] => return Some((hash, None)),
        ["everybody"] => Some(Audience::Everybody),
        [owner, vault, contents] => {
            hex::decode(owner).ok().zip(hex::decode(vault).ok()).filter(|(owner, _)| !owner.is_empty()).and_then(
                |(owner, vault)| Audience::read(&v1::Audience { owner, vault, contents: contents.to_owned() }),
            )
        }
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
        (1..=3).filter(|owner| audiences.admit(&[hash; 32], |of| *of == drawer(*owner))).collect()
    }

    #[test]
    fn audiences_only_grow_and_outlive_a_crash() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audiences");
        let audiences = Audiences::open(&path, |_| true).unwrap();
        let add = |hash: u8, audience, held| audiences.add(&[hash; 32], &[audience], || Ok(held), || Ok(())).unwrap();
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
        assert_eq!(readers(&audiences, 2), [1, 2, 3], "nobody takes from everybody what was public");
        assert_eq!(readers(&audiences, 3), [1, 2, 3], "whoever has the bytes can publish them");
        assert_eq!(readers(&audiences, 4), [0; 0], "a line that is cut off opens nothing");
        assert_eq!(readers(&audiences, 6), [3], "nor does it spoil the next one");
        assert_eq!((audiences.told(&[1; 32]).len(), audiences.told(&[3; 32]).len()), (2, 0));
        assert!(!audiences.read().contains_key(&[5; 32]));
        audiences.tidy(|hash| *hash == [1; 32]);
        assert_eq!(audiences.read().len(), 1);
    }

    #[test]
    fn what_is_stored_anew_has_not_its_former_readers_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audiences");
        let audiences = Audiences::open(&path, |_| true).unwrap();
        let add = |hash: u8, audience| audiences.add(&[hash; 32], &[audience], || Ok(false), || Ok(())).unwrap();
        add(1, Audience::Of(drawer(1)));
        add(2, Audience::Of(drawer(1)));
        add(2, Audience::Everybody);
        audiences.tidy(|_| false);
        add(1, Audience::Everybody);
        add(2, Audience::Of(drawer(2)));
        drop(audiences);

        let audiences = Audiences::open(&path, |_| true).unwrap();
        assert_eq!(readers(&audiences, 1), [1, 2, 3]);
        assert_eq!(readers(&audiences, 2), [2]);
    }
}
