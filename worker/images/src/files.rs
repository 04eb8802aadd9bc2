//! Access to the files of a saved image, in a directory or a tar archive. Files are read in place,
//! and several threads can read at once.

use crate::{
    manifest::DOCUMENT_BYTES_MAX,
    stream::{self, BUFFER_BYTES, components},
};
use matrixai_platform::{
    fs::{FileExt, PRIVATE},
    names::NameRules,
};
use ring::rand::{self, SystemRandom};
use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    io::{self, BufWriter, Read, Seek, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

const MEMBERS_MAX: usize = 1 << 16;
const LINKS_MAX: usize = 8;
/// The maximum total size of an archive's headers, including long names.
const HEADERS_BYTES_MAX: u64 = 64 << 20;
const DECOMPRESSED_BYTES_MAX: u64 = 256 << 30;

pub(crate) enum Files {
    Directory(PathBuf),
    Tar(Arc<File>, BTreeMap<Vec<u8>, Member>),
}

pub(crate) enum Member {
    Bytes { start: u64, bytes: u64 },
    Link(Vec<u8>),
}

/// A byte range of an open file, with its own read position.
#[derive(Clone)]
pub(crate) struct Section {
    file: Arc<File>,
    start: u64,
    pub(crate) bytes: u64,
}

/// A reader for tar headers that can seek freely but limits the total number of bytes read.
struct Headers<'a>(io::Take<&'a File>);

impl Files {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        if path.is_dir() {
            return Ok(Self::Directory(path.to_owned()));
        }
        let mut file = open_regular(path)?;
        let mut start = [0; 4];
        file.read_exact_at(&mut start, 0)?;
        if stream::is_compressed(&start) {
            file = decompressed_copy(file)?;
        }
        let file_bytes = file.metadata()?.len();
        let mut members = BTreeMap::new();
        for entry in
            tar::Archive::new(Headers((&file).take(HEADERS_BYTES_MAX))).entries_with_seek()?
        {
            let entry = entry?;
            let (name, kind) = (entry.path_bytes(), entry.header().entry_type());
            let (start, bytes) = (entry.raw_file_position(), entry.size());
            let member = match entry.link_name_bytes() {
                Some(target) if kind.is_symlink() && !target.starts_with(b"/") => {
                    Member::Link(key(&[&name, &b"/../"[..], &target].concat()))
                }
                Some(target) if kind.is_symlink() || kind.is_hard_link() => {
                    Member::Link(key(&target))
                }
                _ if !kind.is_file() => continue,
                _ if start.saturating_add(bytes) > file_bytes => {
                    return Err(io::Error::other("the archive is truncated"));
                }
                _ => Member::Bytes { start, bytes },
            };
            members.insert(key(&name), member);
            if members.len() > MEMBERS_MAX {
                return Err(io::Error::other(format!(
                    "the archive has more than {MEMBERS_MAX} files"
                )));
            }
        }
        Ok(Self::Tar(Arc::new(file), members))
    }

    pub(crate) fn section(&self, name: &str) -> io::Result<Section> {
        let mut name = &key(name.as_bytes());
        match self {
            Self::Directory(dir) => {
                // On Windows, a name from the image's manifest could be a device or another path.
                let name = String::from_utf8_lossy(name);
                NameRules::LOCAL.check_paths([&*name]).map_err(io::Error::other)?;
                let file = open_regular(&dir.join(&*name))?;
                Ok(Section { start: 0, bytes: file.metadata()?.len(), file: Arc::new(file) })
            }
            Self::Tar(file, members) => {
                for _ in 0..=LINKS_MAX {
                    match members.get(name).ok_or(io::ErrorKind::NotFound)? {
                        &Member::Bytes { start, bytes } => {
                            return Ok(Section { file: file.clone(), start, bytes });
                        }
                        Member::Link(target) => name = target,
                    }
                }
                Err(io::Error::other("the archive's links form a cycle"))
            }
        }
    }

    pub(crate) fn document(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut section = self.section(name)?;
        if section.bytes > DOCUMENT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the file is larger than {DOCUMENT_BYTES_MAX} bytes"
            )));
        }
        let mut bytes = Vec::new();
        section.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.bytes.min(buffer.len() as u64) as usize;
        let read = self.file.read_at(&mut buffer[..wanted], self.start)?;
        self.start += read as u64;
        self.bytes -= read as u64;
        Ok(read)
    }
}

impl Read for Headers<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Seek for Headers<'_> {
    fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
        self.0.get_mut().seek(to)
    }
}

fn key(path: &[u8]) -> Vec<u8> {
    components(path).join(&b'/')
}

/// Opens a regular file. Other types are refused, because opening a FIFO would block forever.
fn open_regular(path: &Path) -> io::Result<File> {
    if fs::metadata(path)?.is_file() {
        File::open(path)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

/// Decompresses an archive into an unlinked temporary file. Otherwise the archive would be
/// decompressed from its start for each layer.
fn decompressed_copy(archive: File) -> io::Result<File> {
    let random = rand::generate::<[u8; 16]>(&SystemRandom::new())
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    let name = format!("matrixai-image-{}", hex::encode(random.expose()));
    let create = |dir: PathBuf| {
        let path = dir.join(&name);
        let mut options = File::options();
        let file = matrixai_platform::fs::open(
            options.read(true).write(true).create_new(true),
            &path,
            PRIVATE,
        )?;
        fs::remove_file(path).map(|()| file)
    };
    // Prefer `/var/tmp`, because `/tmp` is often a tmpfs.
    let first = env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    // Neither default is an absolute path on Windows.
    let usual = |dir: PathBuf| if dir.is_absolute() { dir } else { env::temp_dir() };
    let mut copy = create(usual(first)).or_else(|_| create(usual("/tmp".into())))?;
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, &copy);
    let copied =
        io::copy(&mut stream::decompressed(archive)?.take(DECOMPRESSED_BYTES_MAX), &mut writer);
    match copied.and_then(|bytes| writer.flush().map(|()| bytes)) {
        Ok(DECOMPRESSED_BYTES_MAX) => Err(io::Error::other(format!(
            "the archive decompresses to {DECOMPRESSED_BYTES_MAX} bytes or more"
        ))),
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(io::Error::other(
            "there is not enough space to decompress the archive; set TMPDIR to a larger disk",
        )),
        copied => {
            drop(writer);
            copied.and_then(|_| copy.rewind()).map(|()| copy)
        }
    }
}
