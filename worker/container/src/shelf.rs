//! Unpacked layers on this disk, by the hashes of their contents. What was not used for longest makes room.
//!
//! A layer is used as soon as it is unpacked, and synced afterwards. Until then its note names the running kernel: after a crash of the machine
//! it is thrown away.

use crate::{
    doing,
    ids::{IdMap, VERB},
    remove::remove,
};
use matrixai_images::{Digest, Unpacking, unpack};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, Read, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::SystemTime,
};

/// What a layer leaves free on its disk at least, bytes, or half of what there is.
const LEFT_BYTES: u64 = 1 << 30;
/// A layer's files, and the note beside them: its bytes, and the boot that has not synced it yet.
const FILES: &str = "files";
const NOTE: &str = "note";

/// Layers in one folder, which nobody else may enter: they hold strangers' setuid programs.
#[derive(Debug)]
pub struct LayerShelf {
    folder: PathBuf,
    bytes_max: u64,
    places: Mutex<BTreeMap<String, Arc<Mutex<Option<Stock>>>>>,
}

#[derive(Debug, Clone, Copy)]
struct Stock {
    bytes: u64,
    used: SystemTime,
}

/// A layer that stays until this is dropped.
#[derive(Debug, Clone)]
pub struct Shelved {
    /// Its files.
    pub folder: PathBuf,
    _place: Arc<Mutex<Option<Stock>>>,
}

impl LayerShelf {
    /// Opens or makes the folder, and removes what is not whole.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn open(folder: &Path, bytes_max: u64) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(doing(folder.display()))?;
        let mut places = BTreeMap::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let note = entry.path().join(NOTE);
            let text = fs::read_to_string(&note).unwrap_or_default();
            let bytes = text
                .split_once(' ')
                .filter(|(_, boot)| ["synced", &boot_id()].contains(boot))
                .and_then(|(bytes, _)| bytes.parse().ok());
            match bytes {
                Some(bytes) => {
                    let stock = Stock { bytes, used: fs::metadata(note)?.modified()? };
                    places.insert(entry.file_name().to_string_lossy().into_owned(), Arc::new(Mutex::new(Some(stock))));
                }
                None => remove(&entry.path())?,
            }
        }
        Ok(Self { folder: folder.to_owned(), bytes_max, places: Mutex::new(places) })
    }

    /// A layer for containers with such ids, if it is here. Blocks while somebody unpacks it.
    pub fn find(&self, diff_id: &Digest, ids: IdMap) -> Option<Shelved> {
        self.get(diff_id, ids, || Err::<io::Empty, _>(io::ErrorKind::NotFound.into())).ok()
    }

    /// The same, unpacked from what `blob` opens if it is not here. Blocks.
    ///
    /// # Errors
    /// Those of `blob`; when it is no layer or another one, or there is no room for it.
    pub fn get<R: Read>(
        &self,
        diff_id: &Digest,
        ids: IdMap,
        blob: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<Shelved> {
        let name = format!("{}-{}", ids.flavour(), hex::encode(diff_id));
        let (home, place) = (self.folder.join(&name), Arc::clone(lock(&self.places).entry(name).or_default()));
        let mut stock = lock(&place);
        let bytes = match *stock {
            Some(Stock { bytes, .. }) => {
                File::options().write(true).open(home.join(NOTE))?.set_modified(SystemTime::now())?;
                bytes
            }
            None => self.stock(&home, blob()?, diff_id, ids).inspect_err(|_| drop(remove(&home)))?,
        };
        *stock = Some(Stock { bytes, used: SystemTime::now() });
        drop(stock);
        Ok(Shelved { folder: home.join(FILES), _place: place })
    }

    /// Unpacks a layer into a new folder on this shelf's disk, without keeping or syncing it. The caller removes the folder. Blocks.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn unpack_temporarily(&self, name: &str, diff_id: &Digest, ids: IdMap, blob: &[u8]) -> io::Result<Shelved> {
        let folder = self.folder.join(name);
        fs::create_dir(&folder).map_err(doing(folder.display()))?;
        unpack_for(ids, blob, &folder, diff_id, LEFT_BYTES).inspect_err(|_| drop(remove(&folder)))?;
        Ok(Shelved { folder, _place: Arc::default() })
    }

    /// Removes layers that nobody uses until all fit the quota; answers the bytes of those that are in use.
    pub fn trim(&self) -> u64 {
        let mut places = lock(&self.places);
        let (mut idle, mut in_use) = (Vec::new(), 0u64);
        for (name, place) in places.iter() {
            let stock = place.try_lock().ok().and_then(|stock| *stock);
            match stock {
                _ if Arc::strong_count(place) > 1 => in_use += stock.map_or(0, |stock| stock.bytes),
                _ => idle.push((stock.map(|stock| (stock.used, stock.bytes)), name.clone())),
            }
        }
        idle.sort_unstable();
        let mut all = in_use + idle.iter().filter_map(|(stock, _)| Some(stock.as_ref()?.1)).sum::<u64>();
        for (stock, name) in idle {
            let home = self.folder.join(&name);
            // Without its note it counts as gone, whatever is left of it.
            if stock.is_none() || all > self.bytes_max && fs::remove_file(home.join(NOTE)).is_ok() {
                places.remove(&name);
                all -= stock.map_or(0, |(_, bytes)| bytes);
                remove(&home).ok();
            }
        }
        in_use
    }

    /// Unpacks a layer into its folder; answers its bytes.
    fn stock(&self, home: &Path, blob: impl Read, diff_id: &Digest, ids: IdMap) -> io::Result<u64> {
        let room = self.bytes_max.saturating_sub(self.trim());
        let free = rustix::fs::statvfs(&self.folder).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))?;
        let bytes_max = room.min(free - LEFT_BYTES.min(free / 2));
        let files = home.join(FILES);
        remove(home).ok();
        fs::create_dir_all(&files)?;
        let bytes = unpack_for(ids, blob, &files, diff_id, bytes_max)?;
        let mut note = File::create(home.join(NOTE))?;
        write!(note, "{bytes} {}", boot_id())?;
        std::thread::Builder::new().name("layer-sync".to_owned()).spawn(move || {
            rustix::fs::syncfs(&note)?;
            let synced = format!("{bytes} synced");
            std::os::unix::fs::FileExt::write_all_at(&note, synced.as_bytes(), 0)?;
            note.set_len(synced.len() as u64)
        })?;
        Ok(bytes)
    }
}

/// Unpacks a layer with the owners that containers with such ids need; answers its bytes.
fn unpack_for(ids: IdMap, blob: impl Read, files: &Path, diff_id: &Digest, bytes_max: u64) -> io::Result<u64> {
    match ids {
        IdMap::Ranged(..) => unpack_apart(blob, files, diff_id, bytes_max, ids),
        IdMap::Shifted(_) | IdMap::Fixed(_) | IdMap::Single => {
            let (owners, first_id) = (ids != IdMap::Single, if let IdMap::Fixed(first) = ids { first } else { 0 });
            unpack(blob, files, diff_id, Unpacking { owners, first_id, rootless: !owners, bytes_max })
                .map_err(io::Error::other)
        }
    }
}

/// Unpacks in a process that has the worker's subordinate ids.
fn unpack_apart(mut blob: impl Read, files: &Path, diff_id: &Digest, bytes_max: u64, ids: IdMap) -> io::Result<u64> {
    let mut command = Command::new("/proc/self/exe");
    command
        .args([VERB, "unpack", &serde_json::to_string(&ids)?])
        .arg(files)
        .args([hex::encode(diff_id), bytes_max.to_string()]);
    let mut helper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let copied = helper.stdin.take().map_or(Ok(0), |mut input| io::copy(&mut blob, &mut input));
    let output = helper.wait_with_output()?;
    match (String::from_utf8_lossy(&output.stdout).parse(), copied) {
        (Ok(bytes), _) if output.status.success() => Ok(bytes),
        (_, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

/// The other half of that: unpacks the standard input, and writes its bytes.
pub(crate) fn unpack_input(files: &Path, diff_id: &str, bytes_max: &str) -> io::Result<()> {
    let mut digest = Digest::default();
    hex::decode_to_slice(diff_id, &mut digest).map_err(io::Error::other)?;
    let how = Unpacking {
        owners: true,
        first_id: 0,
        rootless: true,
        bytes_max: bytes_max.parse().map_err(io::Error::other)?,
    };
    let bytes = unpack(io::stdin(), files, &digest, how).map_err(io::Error::other)?;
    let mut out = io::stdout();
    write!(out, "{bytes}").and_then(|()| out.flush())
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map_or_else(|_| std::process::id().to_string(), |id| id.trim().to_owned())
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}
