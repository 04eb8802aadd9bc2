//! Records for whom this coordinator stores each artifact, and counts each account's bytes. The
//! limit comes from the replicated state. An artifact counts once for every account that holds it.
//!
//! The file has lines of the form `account artifact bytes subject`, `artifact released account
//! subject` and `artifact gone`, and start-up compacts it. Earlier releases wrote no subject.

use matrixai_files::{ORDINARY, Replacement, Survives};
use matrixai_proto::v1;
use matrixai_protocol::{Hash, array::Vault};
use matrixai_state::ids::AccountId;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// An account for which an artifact is stored, and the job or vault that needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    pub(crate) account: AccountId,
    pub(crate) subject: [u8; 20],
}

impl Holder {
    /// The holder of an artifact whose first uploader is unknown. Nobody can release it.
    const UNKNOWN: Self = Self::loose(AccountId([0; 20]));

    /// Returns the holder of an account's uploads that name no vault.
    pub(crate) const fn loose(account: AccountId) -> Self {
        Self { account, subject: [0; 20] }
    }

    /// Returns the holder that sorts after all others of an account, as the loose one sorts before them.
    const fn last(account: AccountId) -> Self {
        Self { account, subject: [0xff; 20] }
    }

    /// Returns the holder of a vault's inputs and checkpoints.
    pub(crate) fn of_vault(account: AccountId, vault: Vault) -> Self {
        let mut subject = [0; 20];
        subject[..vault.len()].copy_from_slice(&vault);
        Self { account, subject }
    }

    pub(crate) fn from_wire(wire: &v1::Holder) -> Option<Self> {
        let account = AccountId(wire.account.as_slice().try_into().ok()?);
        Some(Self { account, subject: wire.subject.as_slice().try_into().ok()? })
    }

    pub(crate) fn to_wire(self) -> v1::Holder {
        v1::Holder { account: self.account.0.into(), subject: self.subject.into() }
    }
}

/// The holders of all artifacts and the usage of each account, shared through an `Arc`.
#[derive(Debug)]
pub(crate) struct Quota {
    /// The append-only file. Its lock serialises changes, so readers never wait for the disk.
    file: Mutex<File>,
    index: Mutex<Index>,
}

/// Most artifacts have one holder. A nested set would take a B-tree node of about 450 bytes for it,
/// so the relation is stored as pairs in both orders.
#[derive(Debug, Default)]
struct Index {
    sizes: BTreeMap<Hash, u64>,
    by_artifact: BTreeSet<(Hash, Holder)>,
    by_holder: BTreeSet<(Holder, Hash)>,
    /// The bytes that each account holds, and those of its uploads in progress.
    usage: BTreeMap<AccountId, u64>,
    reserved: BTreeMap<AccountId, u64>,
}

/// Quota that is reserved for an upload until this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    quota: Arc<Quota>,
    account: AccountId,
    bytes: u64,
}

impl Quota {
    /// Loads the holders of the artifacts for which `size_of` finds a file. An artifact for which
    /// none is recorded gets those that `inferred` derives from its readers.
    ///
    /// # Errors
    /// Fails on file system errors. Invalid lines, including one truncated by a crash, are skipped.
    pub(crate) fn open(
        path: &Path,
        size_of: impl Fn(&Hash) -> Option<u64>,
        inferred: Vec<(Hash, Vec<Holder>)>,
    ) -> io::Result<Arc<Self>> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let (mut index, mut earlier) = (Index::default(), Vec::new());
        for line in String::from_utf8_lossy(&bytes).lines() {
            index.replay(line, &mut earlier);
        }
        for hash in
            index.sizes.keys().copied().filter(|hash| size_of(hash).is_none()).collect::<Vec<_>>()
        {
            index.forget(&hash);
        }
        for (hash, holders) in inferred.into_iter().chain(earlier) {
            if let Some(size) = (!index.sizes.contains_key(&hash)).then(|| size_of(&hash)).flatten()
            {
                holders.into_iter().for_each(|holder| index.add(hash, size, holder));
            }
        }
        let replacement = Replacement::through(path, path.with_extension("new"), ORDINARY)?;
        let mut file = io::BufWriter::new(replacement);
        for (hash, size) in &index.sizes {
            index
                .holders(*hash)
                .try_for_each(|holder| file.write_all(line(hash, *size, holder).as_bytes()))?;
        }
        file.into_inner()?.commit(Survives::PowerLoss)?;
        let file = Mutex::new(OpenOptions::new().append(true).open(path)?);
        Ok(Arc::new(Self { file, index: Mutex::new(index) }))
    }

    /// Adds holders to a stored artifact. `was_stored` says that others have uploaded it before, and
    /// the record is then synced, because their deletion must not take it from the new holders.
    /// Blocks on disk I/O.
    pub(super) fn hold(
        &self,
        hash: Hash,
        size: u64,
        holders: &[Holder],
        was_stored: bool,
    ) -> io::Result<()> {
        let mut file = lock(&self.file);
        let mut index = lock(&self.index);
        let mut new: Vec<Holder> = holders
            .iter()
            .copied()
            .filter(|of| !index.by_artifact.contains(&(hash, *of)))
            .collect();
        if new.is_empty() {
            return Ok(());
        }
        new.extend((was_stored && !index.sizes.contains_key(&hash)).then_some(Holder::UNKNOWN));
        new.iter().for_each(|holder| index.add(hash, size, *holder));
        drop(index);
        // The leading newline ends any partial line left by a failed write.
        let lines: String = new.iter().map(|holder| line(&hash, size, *holder)).collect();
        file.write_all(format!("\n{lines}").as_bytes())?;
        if was_stored { file.sync_data() } else { Ok(()) }
    }

    /// Takes one holder from an artifact that stays stored.
    pub(super) fn release(&self, hash: &Hash, holder: Holder) {
        let mut file = lock(&self.file);
        lock(&self.index).remove(hash, holder);
        // A lost line only makes the holder count until it is released again.
        writeln!(
            file,
            "\n{} released {} {}",
            hex::encode(hash),
            holder.account,
            hex::encode(holder.subject)
        )
        .ok();
    }

    /// Forgets an artifact that has been deleted.
    pub(super) fn removed(&self, hash: &Hash) {
        let mut file = lock(&self.file);
        if lock(&self.index).forget(hash) {
            writeln!(file, "\n{} gone", hex::encode(hash)).ok();
        }
    }

    /// Reserves room for an artifact that an account uploads, unless it holds that one already. A
    /// `limit` of 0 means unlimited.
    ///
    /// # Errors
    /// Returns the account's current usage if the upload would exceed the limit.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        account: AccountId,
        (hash, size): (&Hash, u64),
        limit: u64,
    ) -> Result<Reservation, u64> {
        let mut index = lock(&self.index);
        let bytes = if index.is_held_by(hash, account) { 0 } else { size };
        let used = [&index.usage, &index.reserved]
            .into_iter()
            .filter_map(|of| of.get(&account))
            .fold(0, |sum: u64, of| sum.saturating_add(*of));
        if limit != 0 && bytes > 0 && used.saturating_add(bytes) > limit {
            return Err(used);
        }
        let reserved = index.reserved.entry(account).or_default();
        *reserved = reserved.saturating_add(bytes);
        Ok(Reservation { quota: Arc::clone(self), account, bytes })
    }

    /// Returns the total size of the distinct artifacts that an account holds.
    pub(crate) fn usage(&self, account: AccountId) -> u64 {
        lock(&self.index).usage.get(&account).copied().unwrap_or(0)
    }

    /// Returns the accounts that hold anything.
    pub(super) fn accounts(&self) -> Vec<AccountId> {
        lock(&self.index).usage.keys().copied().collect()
    }

    pub(crate) fn holders(&self, hash: &Hash) -> Vec<Holder> {
        lock(&self.index).holders(*hash).collect()
    }

    pub(super) fn held_by(&self, holder: Holder) -> BTreeSet<Hash> {
        lock(&self.index).held(holder, holder).map(|(_, hash)| *hash).collect()
    }

    /// Returns the bytes that each of an account's holders has.
    pub(super) fn sizes(&self, account: AccountId) -> BTreeMap<Holder, u64> {
        let index = lock(&self.index);
        let mut sums = BTreeMap::new();
        for (holder, hash) in index.held(Holder::loose(account), Holder::last(account)) {
            *sums.entry(*holder).or_default() += index.sizes.get(hash).copied().unwrap_or(0);
        }
        sums
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        subtract(&mut lock(&self.quota.index).reserved, self.account, self.bytes);
    }
}

impl Index {
    fn holders(&self, hash: Hash) -> impl Iterator<Item = Holder> {
        // The unknown holder is all zeros, so it sorts first.
        let from_first = self.by_artifact.range((hash, Holder::UNKNOWN)..);
        from_first.take_while(move |(of, _)| *of == hash).map(|(_, holder)| *holder)
    }

    /// Returns the artifacts of the holders from `first` to `last`, inclusive.
    fn held(&self, first: Holder, last: Holder) -> impl Iterator<Item = &(Holder, Hash)> {
        self.by_holder.range((first, [0; 32])..=(last, [0xff; 32]))
    }

    fn is_held_by(&self, hash: &Hash, account: AccountId) -> bool {
        let holders = (*hash, Holder::loose(account))..=(*hash, Holder::last(account));
        self.by_artifact.range(holders).next().is_some()
    }

    fn add(&mut self, hash: Hash, size: u64, holder: Holder) {
        if !self.is_held_by(&hash, holder.account) {
            *self.usage.entry(holder.account).or_default() += size;
        }
        self.sizes.entry(hash).or_insert(size);
        self.by_artifact.insert((hash, holder));
        self.by_holder.insert((holder, hash));
    }

    fn remove(&mut self, hash: &Hash, holder: Holder) {
        let Some(size) = self.sizes.get(hash).copied() else { return };
        if self.by_artifact.remove(&(*hash, holder)) && !self.is_held_by(hash, holder.account) {
            subtract(&mut self.usage, holder.account, size);
        }
        self.by_holder.remove(&(holder, *hash));
    }

    /// Removes an artifact with all its holders, and returns whether it was known.
    fn forget(&mut self, hash: &Hash) -> bool {
        let holders: Vec<Holder> = self.holders(*hash).collect();
        holders.into_iter().for_each(|holder| self.remove(hash, holder));
        self.sizes.remove(hash).is_some()
    }

    /// Applies a line of the file. A line of an earlier release is added to `earlier` instead.
    fn replay(&mut self, line: &str, earlier: &mut Vec<(Hash, Vec<Holder>)>) -> Option<()> {
        let holder = |account, subject| {
            Some(Holder { account: AccountId(parse(account)?), subject: parse(subject)? })
        };
        match line.split(' ').collect::<Vec<_>>()[..] {
            [hash, "gone"] => drop(self.forget(&parse(hash)?)),
            [hash, "released", account, subject] => {
                self.remove(&parse(hash)?, holder(account, subject)?)
            }
            [account, hash, size, subject] => {
                self.add(parse(hash)?, size.parse().ok()?, holder(account, subject)?)
            }
            [account, hash, _] => earlier.push((
                parse(hash)?,
                vec![Holder::loose(AccountId(parse(account)?)), Holder::UNKNOWN],
            )),
            _ => {}
        }
        Some(())
    }
}

fn subtract(sums: &mut BTreeMap<AccountId, u64>, account: AccountId, bytes: u64) {
    match sums.get(&account).map_or(0, |sum| sum.saturating_sub(bytes)) {
        0 => sums.remove(&account),
        left => sums.insert(account, left),
    };
}

fn parse<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    hex::decode(text).ok()?.try_into().ok()
}

fn line(hash: &Hash, size: u64, Holder { account, subject }: Holder) -> String {
    format!("{account} {} {size} {}\n", hex::encode(hash), hex::encode(subject))
}

/// Locks a mutex, ignoring poisoning, because a panic can leave only a count inaccurate.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ALICE: AccountId = AccountId([1; 20]);
    const BOB: AccountId = AccountId([2; 20]);

    #[test]
    fn an_artifact_counts_once_for_each_account_until_its_last_holder_goes() {
        let temp = tempfile::tempdir().unwrap();
        let open = || Quota::open(&temp.path().join("taken"), |_| Some(60), Vec::new()).unwrap();
        let [first, second] = [1, 2].map(|vault| Holder::of_vault(ALICE, [vault; 16]));
        let quota = open();
        quota.hold([1; 32], 60, &[first], false).unwrap();
        quota.hold([1; 32], 60, &[second, Holder::loose(BOB)], true).unwrap();
        let uploading = quota.reserve(ALICE, (&[2; 32], 30), 100).unwrap();
        assert_eq!(quota.reserve(ALICE, (&[3; 32], 11), 100).unwrap_err(), 90);
        assert!(quota.reserve(ALICE, (&[1; 32], 60), 10).is_ok(), "she holds it already");
        drop(uploading);
        quota.release(&[1; 32], first);
        write!(lock(&quota.file), "0101 not a whole line").unwrap();

        let quota = open();
        assert_eq!(quota.holders(&[1; 32]), [second, Holder::loose(BOB)]);
        quota.release(&[1; 32], second);
        assert_eq!([ALICE, BOB].map(|account| quota.usage(account)), [0, 60]);
        quota.removed(&[1; 32]);
        assert_eq!(open().usage(BOB), 0, "bytes that are stored again have no former holders");
    }

    #[test]
    fn neighbouring_artifacts_and_holders_stay_apart() {
        let temp = tempfile::tempdir().unwrap();
        let quota = Quota::open(&temp.path().join("taken"), |_| None, Vec::new()).unwrap();
        let (loose, last, bob) = (Holder::loose(ALICE), Holder::last(ALICE), Holder::loose(BOB));
        let [low, middle, high] = [[0; 32], [1; 32], [0xff; 32]];
        quota.hold(low, 1, &[loose, last], false).unwrap();
        quota.hold(middle, 10, &[bob], false).unwrap();
        quota.hold(high, 100, &[last, bob], false).unwrap();
        assert_eq!(quota.holders(&low), [loose, last]);
        assert_eq!(quota.held_by(last), [low, high].into());
        assert_eq!(quota.sizes(ALICE), [(loose, 1), (last, 101)].into());

        quota.removed(&high);
        assert_eq!(quota.held_by(bob), [middle].into());
        assert_eq!([ALICE, BOB].map(|account| quota.usage(account)), [1, 10]);
    }

    #[test]
    fn artifacts_of_earlier_releases_get_holders() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("taken");
        let old = [1, 2, 3].map(|hash| format!("{ALICE} {} 60\n", hex::encode([hash; 32])));
        fs::write(&path, old.concat()).unwrap();
        let private = Holder::of_vault(ALICE, [7; 16]);
        let size_of = |hash: &Hash| (*hash != [3; 32]).then_some(60);
        let quota = Quota::open(&path, size_of, vec![([1; 32], vec![private])]).unwrap();
        assert_eq!(quota.usage(ALICE), 120);
        assert_eq!(quota.holders(&[1; 32]), [private]);
        // Others may rely on a public artifact whose uploads were not all recorded.
        quota.hold([4; 32], 60, &[private], true).unwrap();
        assert!([2, 4].iter().all(|hash| quota.holders(&[*hash; 32]).contains(&Holder::UNKNOWN)));
    }
}
