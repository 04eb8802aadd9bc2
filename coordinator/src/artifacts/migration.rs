//! Fills the catalog from a store of format 6 or earlier, and keeps that store usable by its release until
//! the cluster has switched to the current rules.
//!
//! Such a store has a file for every artifact, whose modification time is that of its last upload, and
//! two text files:
//!
//! | file | lines |
//! |---|---|
//! | `audiences` | `artifact owner vault contents`, `artifact everybody` or `artifact gone` |
//! | `taken` | `account artifact bytes subject`, `artifact released account subject` or `artifact gone` |
//!
//! `gone` cancels the artifact's earlier lines. The first releases wrote no subject.

use super::{
    audiences::{self, Audience, NOBODY},
    catalog::{self, Area, CATALOG_FILE, Catalog, Failure, REMEDY, signed},
    error::DiskError,
    layout::{self, TRANSIENT_DIR},
    quota::{self, Holder},
};
use matrixai_proto::v1;
use matrixai_protocol::Hash;
use matrixai_state::ids::AccountId;
use rusqlite::{Connection, params};
use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, ErrorKind, Write as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

/// The name of the text file with each artifact's holders.
pub(crate) const USAGE_FILE: &str = "taken";
/// The name of the text file with each artifact's readers. A directory of this name replaces it after
/// the migration. An earlier release then refuses the store, instead of treating all files as public.
pub(crate) const AUDIENCES_FILE: &str = "audiences";

/// The text files of a store that an earlier release may still open again.
#[derive(Debug)]
pub(super) struct TextFiles {
    root: PathBuf,
}

/// Opens the catalog of a store. Until the migration is finished, the text files are the authority, and
/// the catalog is built from them again.
pub(super) fn open(root: &Path) -> Result<(Catalog, Option<TextFiles>), DiskError> {
    let (path, marker) = (root.join(CATALOG_FILE), root.join(AUDIENCES_FILE));
    let lost = || DiskError::Catalog {
        path: path.clone(),
        reason: format!(
            "it is missing or empty, so the readers of the stored files are unknown. {REMEDY}"
        ),
    };
    if marker.is_dir() && !path.exists() {
        return Err(lost());
    }
    let is_new = !marker.exists() && !layout::directories(root).any(|dir| dir.exists());
    fs::create_dir_all(root).map_err(DiskError::io("create directory", root))?;
    let (catalog, files) = (Catalog::open(root)?, TextFiles { root: root.to_owned() });
    if is_new || catalog.read(catalog::version)? == catalog::VERSION {
        files.finish(&catalog)?;
        return Ok((catalog, None));
    }
    if marker.is_dir() {
        return Err(lost());
    }
    tracing::info!("adding the stored artifacts to their catalog");
    catalog.write(|catalog| files.import(catalog))?;
    Ok((catalog, Some(files)))
}

impl TextFiles {
    /// Makes the catalog the authority, and removes the text files.
    pub(super) fn finish(&self, catalog: &Catalog) -> Result<(), DiskError> {
        let marker = self.root.join(AUDIENCES_FILE);
        if marker.is_dir() {
            return Ok(());
        }
        catalog.write(|catalog| {
            Ok(catalog.pragma_update(None, "user_version", catalog::VERSION)?)
        })?;
        catalog.sync()?;
        layout::remove_file(&self.root.join(USAGE_FILE))?;
        layout::remove_file(&marker)?;
        fs::create_dir(&marker).map_err(DiskError::io("create directory", &marker))?;
        layout::sync_dir(&self.root)
    }

    /// Durably appends an artifact's new audiences and holders.
    pub(super) fn append(
        &self,
        (hash, size): (&Hash, u64),
        audiences: &[Audience],
        holders: &[Holder],
    ) -> Result<(), DiskError> {
        let hash = hex::encode(hash);
        let audience = |audience: &Audience| match audience {
            Audience::Everybody => format!("{hash} everybody\n"),
            Audience::Of(of) => {
                format!("{hash} {} {} {}\n", of.owner, hex::encode(of.vault), of.contents.as_str())
            }
        };
        let holder =
            |of: &Holder| format!("{} {hash} {size} {}\n", of.account, hex::encode(of.subject));
        self.append_to(AUDIENCES_FILE, &audiences.iter().map(audience).collect::<String>())?;
        self.append_to(USAGE_FILE, &holders.iter().map(holder).collect::<String>())
    }

    /// Cancels the lines of a deleted artifact, so that another upload does not restore its readers.
    pub(super) fn append_deletion(&self, hash: &Hash) -> Result<(), DiskError> {
        let line = format!("{} gone\n", hex::encode(hash));
        [AUDIENCES_FILE, USAGE_FILE].into_iter().try_for_each(|name| self.append_to(name, &line))
    }

    fn append_to(&self, name: &str, lines: &str) -> Result<(), DiskError> {
        if lines.is_empty() {
            return Ok(());
        }
        let path = self.root.join(name);
        let append = || {
            let mut file = File::options().create(true).append(true).open(&path)?;
            // The leading newline ends any partial line left by a failed write.
            file.write_all(format!("\n{lines}").as_bytes())?;
            file.sync_data().and_then(|()| matrixai_files::sync_parent(&path))
        };
        append().map_err(DiskError::io("write", &path))
    }

    fn import(&self, catalog: &Connection) -> Result<(), Failure> {
        catalog.execute_batch("DELETE FROM objects; DELETE FROM audiences")?;
        import_files(catalog, &self.root, Area::Durable)?;
        import_files(catalog, &self.root.join(TRANSIENT_DIR), Area::Transient)?;
        self.for_each_line(AUDIENCES_FILE, |words| import_audience(catalog, words))?;
        catalog.execute_batch(
            "DELETE FROM audiences WHERE hash IN (SELECT hash FROM audiences WHERE position = 0) \
             OR hash NOT IN (SELECT hash FROM objects)",
        )?;
        self.for_each_line(USAGE_FILE, |words| import_holder(catalog, words))?;
        // A private artifact for which no holder is recorded belongs to its readers' vaults.
        let mut unheld = catalog.prepare(
            "SELECT hash, owner, vault FROM audiences WHERE hash NOT IN (SELECT hash FROM holders)",
        )?;
        let inferred = unheld.query_map([], |row| {
            Ok((row.get(0)?, Holder::of_vault(AccountId(row.get(1)?), row.get(2)?)))
        })?;
        for (hash, holder) in inferred.collect::<Result<Vec<(Hash, _)>, _>>()? {
            quota::hold(catalog, &hash, &[holder], false)?;
        }
        self.for_each_line(USAGE_FILE, |words| {
            if let [account, hash, _] = words
                && let Some((account, hash)) = parse(account).zip(parse(hash))
                && !quota::is_held(catalog, &hash)?
            {
                quota::hold(catalog, &hash, &[Holder::loose(AccountId(account))], true)?;
            }
            Ok(())
        })
    }

    fn for_each_line(
        &self,
        name: &str,
        mut import: impl FnMut(&[&str]) -> rusqlite::Result<()>,
    ) -> Result<(), Failure> {
        let path = self.root.join(name);
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            file => file.map_err(DiskError::io("open", &path))?,
        };
        for line in BufReader::new(file).split(b'\n') {
            let line = line.map_err(DiskError::io("read", &path))?;
            import(&String::from_utf8_lossy(&line).split(' ').collect::<Vec<_>>())?;
        }
        Ok(())
    }
}

fn import_files(catalog: &Connection, root: &Path, area: Area) -> Result<(), Failure> {
    let mut insert = catalog.prepare(
        "INSERT INTO objects (hash, area, size, stored_ms, head, has_file) VALUES (?1, ?2, ?3, ?4, ?5, 1)",
    )?;
    for dir in layout::directories(root).filter(|dir| dir.exists()) {
        for path in layout::entries(&dir)? {
            let hash = path.file_name().and_then(|name| layout::parse_hash(name.to_str()?));
            let Some(hash) = hash.filter(|hash| layout::path(root, hash) == path) else {
                tracing::warn!(path = %path.display(), "ignoring a file in the artifact store whose \
                    name is not a hash");
                continue;
            };
            let metadata = fs::metadata(&path).map_err(DiskError::io("stat", &path))?;
            let age = metadata.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            let stored_ms = age.and_then(|of| i64::try_from(of.as_millis()).ok()).unwrap_or(0);
            let head = match layout::checkpoint_head(&path) {
                Err(DiskError::Io { source, .. }) if crate::files::is_damage(&source) => continue,
                head => head?,
            };
            insert.execute(params![hash, area as i64, signed(metadata.len()), stored_ms, head])?;
        }
    }
    Ok(())
}

/// Applies a line of audiences. A corrupt line that still identifies its artifact makes the artifact
/// private to its other audiences. Position 0 marks a public artifact until all lines are read.
fn import_audience(catalog: &Connection, words: &[&str]) -> rusqlite::Result<()> {
    let [hash, rest @ ..] = words else { return Ok(()) };
    let Some(hash) = parse(hash).filter(|_| !rest.is_empty()) else { return Ok(()) };
    let change = |statement| catalog.prepare_cached(statement)?.execute([hash]).map(drop);
    let audience = match rest {
        ["gone"] => return change("DELETE FROM audiences WHERE hash = ?1"),
        ["everybody"] => {
            return change("INSERT OR IGNORE INTO audiences VALUES (?1, 0, '', '', '')");
        }
        [owner, vault, contents] => {
            hex::decode(owner).ok().zip(hex::decode(vault).ok()).and_then(|(owner, vault)| {
                let contents = (*contents).to_owned();
                Audience::from_wire(&v1::Audience { owner, vault, contents })
            })
        }
        _ => None,
    };
    match audience {
        Some(Audience::Of(scope)) => audiences::push(catalog, &hash, &scope).map(drop),
        Some(Audience::Everybody) | None => audiences::push(catalog, &hash, &NOBODY).map(drop),
    }
}

/// Applies a line of holders. Invalid lines, including one truncated by a crash, are skipped.
fn import_holder(catalog: &Connection, words: &[&str]) -> rusqlite::Result<()> {
    let holder = |account, subject| {
        Some(Holder { account: AccountId(parse(account)?), subject: parse(subject)? })
    };
    let applied = match *words {
        [hash, "gone"] => parse::<32>(hash).map(|hash| {
            catalog.prepare_cached("DELETE FROM holders WHERE hash = ?1")?.execute([hash]).map(drop)
        }),
        [hash, "released", account, subject] => (parse(hash).zip(holder(account, subject)))
            .map(|(hash, holder)| quota::remove(catalog, &hash, holder)),
        [account, hash, _, subject] => (parse(hash).zip(holder(account, subject)))
            .map(|(hash, holder)| quota::hold(catalog, &hash, &[holder], false).map(drop)),
        _ => None,
    };
    applied.unwrap_or(Ok(()))
}

fn parse<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    hex::decode(text).ok()?.try_into().ok()
}
