//! Downloads a volume, or the newest save of a workspace's kept directory.
//!
//! A running workspace replaces its save every 20 s, and the coordinators then delete the parts that
//! have changed. All parts are therefore collected in a staging directory first. If one is gone, the
//! download continues with the next save, of which it already has most parts.

use super::{FetchedOutputs, destination::Destination, write_error};
use crate::volumes::manifest::{self, PartSlices};
use crate::{
    Client, Error, Result, TransferDirection,
    array::{OmittedPaths, workspace::newest_save},
    format::short_id,
    transfer::TransferProgress,
};
use futures::{StreamExt as _, stream};
use matrixai_encryption::Cipher;
use matrixai_files::{ORDINARY, PRIVATE, Replacement, Survives};
use matrixai_images::symlinks::destination_of;
use matrixai_platform::fs::{permission_bits, set_file_mode, set_mode};
use matrixai_proto::v1::{self, Checkpoint, CheckpointFile, CheckpointPart};
use matrixai_protocol::checkpoint;
use matrixai_protocol::{
    checkpoint::{HEAD_BYTES, is_inside},
    sha256,
};
use std::collections::VecDeque;
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

/// The maximum number of saves that one download tries.
const SAVES_MAX: u32 = 8;
const CONCURRENT_DOWNLOADS: usize = 4;
/// The bits of a saved mode that are applied. An untrusted machine must not make a local file
/// setuid, or writable for all users.
const MODE_BITS: u32 = 0o775;
/// The bits that every directory gets, so that a later download can update it.
const OWNER_BITS: u32 = 0o700;

/// Downloads the newest save of a workspace to the path `kept` below `root`.
pub(super) async fn fetch(
    client: &Client,
    job: &v1::Job,
    kept: &str,
    root: &Path,
) -> Result<FetchedOutputs> {
    let short = short_id(&job.id);
    let newest = async || {
        let missing = || {
            Error::refused(format!("workspace {short} has no saved files in {kept}"))
                .with_hint(format!(": `matrixai logs {short}` shows whether a save has failed"))
        };
        client
            .fetch_job_manifest(
                &job.id,
                newest_save(&client.job(&job.id).await?).ok_or_else(missing)?,
            )
            .await
    };
    fetch_save((client, &client.job_cipher(&job.id).await?), (&short, newest), b"", (root, kept))
        .await
}

/// Downloads the entries at or below `path` of the save that `newest` returns, to the path `kept` below
/// `root`. `name` tells its staging directory from others. `kept` is empty for a volume.
pub(crate) async fn fetch_save(
    (client, cipher): (&Client, &Cipher),
    (name, newest): (&str, impl AsyncFn() -> Result<Checkpoint>),
    path: &[u8],
    (root, kept): (&Path, &str),
) -> Result<FetchedOutputs> {
    let (staging, mut tried, mut save) =
        (root.join(format!(".matrixai-{name}.parts")), 1, newest().await?);
    let (selected, slices) = loop {
        let (selected, slices) = manifest::select(&save, |of| manifest::is_within(of, path));
        let Err(error) = download((client, cipher), &slices, &staging).await else {
            break (selected, slices);
        };
        match newest().await? {
            newer if newer != save && tried < SAVES_MAX => (save, tried) = (newer, tried + 1),
            _ => return Err(error),
        }
    };
    let unread = slices.iter().flat_map(|(part, ranges)| {
        ranges.iter().map(|range| (staging.join(hex::encode(&part.sha256)), range.clone()))
    });
    let mut destination = Destination::new(root.to_owned(), None);
    let fetched = unpack(
        &selected,
        &mut StagedParts { unread: unread.collect(), open: None },
        kept,
        &mut destination,
    );
    destination.names.report(&**client.observer());
    let fetched = fetched?;
    fs::remove_dir_all(&staging).map_err(|error| staging_error(&staging, error))?;
    Ok(fetched)
}

/// Downloads the parts that the staging directory lacks.
async fn download(
    (client, cipher): (&Client, &Cipher),
    slices: &[PartSlices],
    staging: &Path,
) -> Result<()> {
    fs::create_dir_all(staging)
        .and_then(|()| set_mode(staging, OWNER_BITS))
        .map_err(|error| staging_error(staging, error))?;
    let mut parts: Vec<CheckpointPart> = slices.iter().map(|(part, _)| part.clone()).collect();
    let mut seen = BTreeSet::new();
    parts.retain(|part| seen.insert((part.sha256.clone(), part.bytes)));
    let progress = TransferProgress::start(
        client,
        TransferDirection::Download,
        parts.iter().map(|part| u64::from(part.bytes)).sum(),
    );
    let mut downloads = stream::iter(parts)
        .map(|part| download_part((client, cipher), part, staging))
        .buffer_unordered(CONCURRENT_DOWNLOADS);
    while let Some(bytes) = downloads.next().await {
        progress.transferred(bytes?);
    }
    Ok(())
}

/// Stores one part in the staging directory, and returns the size of its data in bytes.
async fn download_part(
    (client, cipher): (&Client, &Cipher),
    part: CheckpointPart,
    staging: &Path,
) -> Result<u64> {
    let path = staging.join(hex::encode(&part.sha256));
    // Parts are staged in the clear, and encrypting one again gives the same artifact.
    let is_intact = |staged: &Vec<u8>| {
        checkpoint::read(staged).is_some_and(|(origin, data)| {
            sha256(&[&cipher.part_artifact(origin, data)])[..] == part.sha256
        })
    };
    let staged = fs::read(&path).ok().filter(is_intact);
    let length = match staged {
        Some(artifact) => artifact.len(),
        None => {
            let artifact = client.download_save_part(cipher, &part).await?;
            fs::write(&path, &artifact).map_err(|error| staging_error(staging, error))?;
            artifact.len()
        }
    };
    if length != HEAD_BYTES + part.bytes as usize {
        return Err(Error::refused("the machine stored a part of the save with the wrong size"));
    }
    Ok(part.bytes.into())
}

fn staging_error(staging: &Path, error: io::Error) -> Error {
    write_error(&staging.display().to_string(), error)
}

/// A reader of the concatenated data of a save's parts.
struct StagedParts {
    unread: VecDeque<(PathBuf, std::ops::Range<usize>)>,
    open: Option<io::Take<File>>,
}

impl Read for StagedParts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.open.as_mut().map_or(Ok(0), |file| file.read(buffer))?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let Some((path, range)) = self.unread.pop_front() else { return Ok(0) };
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start((HEAD_BYTES + range.start) as u64))?;
            self.open = Some(file.take(range.len() as u64));
        }
    }
}

/// Writes the entries of a manifest, whose files' contents come from `data`. Symlinks are created
/// last, and [`Destination`] refuses every path that passes through one.
fn unpack(
    manifest: &Checkpoint,
    data: &mut impl Read,
    kept: &str,
    destination: &mut Destination,
) -> Result<FetchedOutputs> {
    let root = destination.root.clone();
    let mut fetched = FetchedOutputs::default();
    let prefix = if kept.is_empty() { String::new() } else { format!("{kept}/") };
    let local_path = |destination: &mut Destination, path: &[u8]| match str::from_utf8(path) {
        Ok(text) if is_inside(path) => Ok(destination.names.local_path(&format!("{prefix}{text}"))),
        Ok(_) => Err("its path leaves the folder"),
        Err(_) => Err("its name is not valid UTF-8"),
    };
    let shown = |path: &[u8]| format!("{prefix}{}", String::from_utf8_lossy(path));
    for dir in &manifest.directories {
        let checked = local_path(destination, &dir.path)
            .and_then(|path| destination.check_folder(&path).map(|_| path));
        match checked {
            Ok(path) => {
                fs::create_dir_all(root.join(&path)).map_err(|error| write_error(&path, error))?;
                // Some file systems have a fixed mode for all entries.
                set_mode(&root.join(&path), dir.mode & MODE_BITS | OWNER_BITS).ok();
            }
            Err(refusal) => fetched.omitted.add(shown(&dir.path), refusal),
        }
    }
    for file in &manifest.files {
        let mut contents = data.by_ref().take(file.bytes);
        match local_path(destination, &file.path)
            .and_then(|path| destination.check_file(&path).map(|()| path))
        {
            Ok(path) => {
                write_file(file, &mut contents, &root.join(&path))
                    .map_err(|error| write_error(&path, error))?;
                fetched.files.push((root.join(path), file.bytes));
            }
            Err(refusal) => {
                fetched.refuse(&shown(&file.path), refusal);
                io::copy(&mut contents, &mut io::sink())
                    .map_err(|error| Error::local("read the downloaded save", error))?;
            }
        }
    }
    let (mut links, mut outward) = (Vec::new(), Vec::new());
    for link in &manifest.links {
        match (local_path(destination, &link.path), str::from_utf8(&link.target)) {
            (Ok(path), Ok(target)) if destination_of(&path, target).is_some() => {
                links.push((path, target));
            }
            // A volume is copied as it is. Nothing is written after its links, or through an earlier one.
            (Ok(path), Ok(target)) if kept.is_empty() => outward.push((path, target)),
            (Ok(path), _) => fetched.omitted.add(path, "it is a link that leads out of the folder"),
            (Err(refusal), _) => fetched.omitted.add(shown(&link.path), refusal),
        }
    }
    // A dangling link was saved as the user left it, so nothing is missing.
    fetched.make_links(destination, &links)?;
    for (path, target) in outward {
        let parent = path.rsplit_once('/').map(|(parent, _)| parent);
        let supported = destination.check_link_support(&path, target);
        match supported
            .and_then(|()| parent.map_or(Ok(true), |parent| destination.check_folder(parent)))
        {
            Ok(_) => super::replace_with_link(&root.join(&path), target)
                .map(|()| fetched.links += 1)
                .map_err(|error| write_error(&path, error))?,
            Err(refusal) => fetched.omitted.add(path, refusal),
        }
    }
    let stale = if kept.is_empty() {
        OmittedPaths::default()
    } else {
        stale_entries(manifest, kept, destination)
    };
    Ok(FetchedOutputs { folders: count_empty_directories(manifest), stale, ..fetched })
}

/// Returns the local entries that a save lacks. They can change the meaning of the downloaded files:
/// for example, git prefers an old loose reference to a newer packed one.
fn stale_entries(manifest: &Checkpoint, kept: &str, destination: &mut Destination) -> OmittedPaths {
    let mut local = |path: &str| PathBuf::from(destination.names.local_path(path));
    let inside = manifest::paths(manifest).filter(|path| is_inside(path));
    let paths: Vec<PathBuf> = inside
        .filter_map(|path| str::from_utf8(path).ok())
        .map(|path| local(&format!("{kept}/{path}")))
        .collect();
    let saved: BTreeSet<&Path> = paths.iter().flat_map(|path| path.ancestors()).collect();
    let (mut stale, mut unread) = (OmittedPaths::default(), vec![local(kept)]);
    while let Some(dir) = unread.pop() {
        for entry in fs::read_dir(destination.root.join(&dir)).into_iter().flatten().flatten() {
            let path = dir.join(entry.file_name());
            if !saved.contains(path.as_path()) {
                stale.add(path, "the save does not have it");
            } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                unread.push(path);
            }
        }
    }
    stale
}

/// Writes a file beside its path and then renames it, which replaces a symlink instead of following
/// it, and leaves the old file in place if the write fails.
fn write_file(entry: &CheckpointFile, contents: &mut impl Read, path: &Path) -> io::Result<()> {
    let parent = path.parent().unwrap_or(Path::new(""));
    fs::create_dir_all(parent)?;
    // Windows has no modes, and could not make a private file inherit its directory's rules again.
    let has_modes = permission_bits(&fs::metadata(Path::new(".").join(parent))?).is_some();
    let replacement = Replacement::new(path, if has_modes { PRIVATE } else { ORDINARY })?;
    let mut file = replacement.file();
    let mode = entry.mode.unwrap_or(if entry.executable { 0o755 } else { 0o644 });
    // Some file systems have a fixed mode for all entries.
    set_file_mode(file, mode & MODE_BITS).ok();
    io::copy(contents, &mut file)?;
    if let Some(ns) = entry.modified_ns {
        let offset = Duration::from_nanos(ns.unsigned_abs());
        file.set_modified(if ns < 0 { UNIX_EPOCH - offset } else { UNIX_EPOCH + offset })?;
    }
    // A save may have very many files, and can be fetched again, so none is synced.
    replacement.commit(Survives::Kill).map(drop)
}

fn count_empty_directories(manifest: &Checkpoint) -> u64 {
    let directories = manifest.directories.iter().map(|dir| &dir.path[..]);
    let files = manifest.files.iter().map(|file| &file.path[..]);
    let all =
        files.chain(manifest.links.iter().map(|link| &link.path[..])).chain(directories.clone());
    let parents: BTreeSet<&[u8]> = all
        .filter_map(|path| Some(&path[..path.iter().rposition(|byte| *byte == b'/')?]))
        .collect();
    directories.filter(|dir| !parents.contains(dir)).count() as u64
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_platform::names::NameRules;
    use matrixai_proto::v1::{CheckpointDirectory, CheckpointLink};
    use std::os::unix::fs::{MetadataExt as _, symlink};

    fn local(root: &Path) -> Destination {
        Destination::new(root.to_owned(), None)
    }

    fn file(path: &str, bytes: u64, mode: Option<u32>) -> CheckpointFile {
        CheckpointFile { path: path.into(), bytes, mode, ..CheckpointFile::default() }
    }

    fn link(path: &str, target: &str) -> CheckpointLink {
        CheckpointLink { path: path.into(), target: target.into() }
    }

    fn directory(path: &str, mode: u32) -> CheckpointDirectory {
        CheckpointDirectory { path: path.into(), mode }
    }

    #[test]
    fn a_save_arrives_with_its_modes_times_links_and_empty_directories() {
        let root = tempfile::tempdir().unwrap();
        let key =
            CheckpointFile { modified_ns: Some(5_000_000_007), ..file("a/key", 3, Some(0o600)) };
        let manifest = Checkpoint {
            files: vec![key, file("old", 2, None), file("setuid", 0, Some(0o6777))],
            directories: vec![directory("a", 0o750), directory("a/empty", 0o755)],
            links: vec![link("newest", "a/key")],
            ..Checkpoint::default()
        };
        let fetched =
            unpack(&manifest, &mut &b"keyhi"[..], "project", &mut local(root.path())).unwrap();
        assert_eq!((fetched.files.len(), fetched.links, fetched.folders), (3, 1, 1));
        let path = |name: &str| root.path().join("project").join(name);
        let found = |name: &str| fs::metadata(path(name)).unwrap();
        assert_eq!(
            ["newest", "old"].map(|name| fs::read_to_string(path(name)).unwrap()),
            ["key", "hi"]
        );
        let modes =
            ["a", "a/empty", "a/key", "old", "setuid"].map(|name| found(name).mode() & 0o7777);
        assert_eq!(modes, [0o750, 0o755, 0o600, 0o644, 0o775]);
        assert_eq!(found("a/key").modified().unwrap(), UNIX_EPOCH + Duration::new(5, 7));
    }

    #[test]
    fn a_later_download_names_the_files_that_the_save_no_longer_has() {
        let root = tempfile::tempdir().unwrap();
        let fetch = |paths: &[&str]| {
            let files = paths.iter().map(|path| file(path, 0, None)).collect();
            let links = vec![link("dangling", "nowhere")];
            let manifest = Checkpoint { files, links, ..Checkpoint::default() };
            let fetched =
                unpack(&manifest, &mut io::empty(), "project", &mut local(root.path())).unwrap();
            assert_eq!(fetched.omitted.groups().count(), 0);
            fetched.stale.groups().flat_map(|group| group.paths.clone()).collect::<Vec<_>>()
        };
        assert!(fetch(&["git/refs/main", "git/refs/old"]).is_empty());
        assert_eq!(fetch(&["git/refs/main", "git/packed"]), ["project/git/refs/old"]);
    }

    #[test]
    fn windows_gets_every_file_under_a_name_that_it_can_hold_and_no_link() {
        let root = tempfile::tempdir().unwrap();
        let paths = ["CON", "a:b", r"..\x", "name", "Name", "d./a"];
        let files = paths.map(|path| file(path, 1, None)).into();
        let manifest =
            Checkpoint { files, links: vec![link("l", "name")], ..Checkpoint::default() };
        for data in [b"123456", b"abcdef"] {
            let mut windows =
                Destination::with_rules(NameRules::Windows, root.path().to_owned(), None);
            let fetched = unpack(&manifest, &mut &data[..], "project", &mut windows).unwrap();
            let written = || fetched.files.iter().map(|(path, _)| path);
            assert_eq!(
                written().flat_map(|path| fs::read(path).unwrap()).collect::<Vec<_>>(),
                data
            );
            let local =
                || written().map(|of| of.strip_prefix(root.path()).unwrap().to_str().unwrap());
            assert_eq!(NameRules::Windows.check_paths(local()), Ok(()));
            assert!(local().map(|of| &windows.names.remote_path(of)["project/".len()..]).eq(paths));
            assert_eq!(fetched.omitted.groups().next().unwrap().paths, ["project/l"]);
            assert_eq!((fetched.links, fetched.stale.groups().count()), (0, 0));
        }
    }

    #[test]
    fn macos_gets_no_link_that_would_lead_to_another_spelling() {
        let root = tempfile::tempdir().unwrap();
        let files = ["a", "A"].map(|path| file(path, 0, None)).into();
        let links = vec![link("first", "a"), link("second", "A")];
        let manifest = Checkpoint { files, links, ..Checkpoint::default() };
        let mut macos = Destination::with_rules(NameRules::MacOs, root.path().to_owned(), None);
        let fetched = unpack(&manifest, &mut io::empty(), "", &mut macos).unwrap();
        assert_eq!((fetched.files.len(), fetched.links), (2, 1));
        assert_eq!(fetched.omitted.groups().next().unwrap().paths, ["second"]);
    }

    #[test]
    fn a_hostile_manifest_changes_nothing_outside_the_directory() {
        let [root, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let project = root.path().join("project");
        fs::create_dir(&project).unwrap();
        symlink(outside.path(), project.join("mine")).unwrap();
        symlink(outside.path().join("target"), project.join("replaced")).unwrap();
        let mode = fs::metadata(outside.path()).unwrap().mode();
        let manifest = Checkpoint {
            files: ["../a", "mine/a", "/a", "replaced"].map(|path| file(path, 1, None)).into(),
            directories: ["mine", "mine/d", "../d"].map(|path| directory(path, 0o711)).into(),
            links: vec![link("out", "/etc"), link("up", "../.."), link("mine/l", "a")],
            ..Checkpoint::default()
        };
        let fetched =
            unpack(&manifest, &mut &b"1234"[..], "project", &mut local(root.path())).unwrap();
        assert_eq!((fetched.refused, fetched.links), (3, 0));
        assert_eq!(fs::read(project.join("replaced")).unwrap(), b"4");
        let count = |dir: &Path| fs::read_dir(dir).unwrap().count();
        assert_eq!([outside.path(), root.path(), &project].map(count), [0, 1, 2]);
        assert_eq!(fs::metadata(outside.path()).unwrap().mode(), mode);
    }
}
