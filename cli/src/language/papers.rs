//! The folder that a training leaves, in Hugging Face's layout. A list in it names the files that are ours: only those are ever
//! replaced or removed.

use super::{
    pretrained::{Pretrained, TOKENIZER_FILES},
    source::{ADAPTER_CONFIG, ADAPTER_WEIGHTS, WEIGHTS},
};
use crate::error::{CliError, Result};
use matrixai_language::transformer::Transformer;
use matrixai_protocol::language::Lora;
use matrixai_texts::{
    adapter::{self, AdapterConfig},
    config,
    tokenizer::{CONFIG, FolderTexts, GENERATION_CONFIG, pin_class},
};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

const LIST: &str = ".matrixai";
const RECEIPT: &str = "receipt.json";
const PAID_FOR: &str = "has a model that was paid for, with its receipt, and such a model is not replaced";

/// Everything of a result's folder but the weights. With an adapter's config these are an adapter's, else a whole model's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Papers(FolderTexts);

impl Papers {
    /// Of a model's small files; with `adapter`, only that is saved.
    pub(super) fn new(mut texts: FolderTexts, adapter: Option<(&Pretrained, &Lora)>) -> Result<Self> {
        pin_class(&mut texts);
        let json = texts.remove(CONFIG).unwrap_or_default();
        let (name, json) = match adapter {
            Some((Pretrained { base, decoder, .. }, lora)) => {
                (ADAPTER_CONFIG, adapter::written(lora, decoder.family, &base.to_string(), base.revision()))
            }
            None => (CONFIG, config::in_f32(&json).map_err(|fault| CliError::usage(format!("{CONFIG}: {fault}")))?),
        };
        texts.insert(name.to_owned(), json);
        Ok(Self(texts))
    }

    /// A JSON object of the files' texts by their names.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("texts by names are JSON")
    }

    /// Whoever submitted the job chose these bytes, so only known names pass.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let texts = serde_json::from_slice::<FolderTexts>(bytes).ok();
        let known = texts.filter(|texts| texts.keys().all(|name| paper_names().any(|known| known == name)));
        known
            .map(Self)
            .ok_or_else(|| CliError::refused("the job's papers are not the settings and tokenizer of a model's folder"))
    }

    /// Names and bytes of the folder's files.
    pub(crate) fn files(&self, model: &Transformer) -> Vec<(String, Vec<u8>)> {
        let weights = if self.0.contains_key(ADAPTER_CONFIG) {
            (ADAPTER_WEIGHTS.to_owned(), model.to_safetensors())
        } else {
            (WEIGHTS.to_owned(), model.to_merged_safetensors())
        };
        self.0.iter().map(|(name, text)| (name.clone(), text.clone().into_bytes())).chain([weights]).collect()
    }

    /// Refuses a folder in which an adapter would replace its own base model.
    pub(crate) fn check(&self, folder: &Path) -> Result<()> {
        let base = self.0.get(ADAPTER_CONFIG).and_then(|json| AdapterConfig::parse(json).ok()?.base);
        if base.is_some_and(|base| fs::canonicalize(folder).is_ok_and(|folder| folder == Path::new(&base))) {
            return Err(taken(folder, "is the base model, which the adapter needs"));
        }
        Ok(())
    }

    /// An earlier result stays whole until all new files are on the disk.
    pub(crate) fn write(&self, model: &Transformer, folder: &Path) -> Result<()> {
        self.check(folder)?;
        let (earlier, files) = (earlier_files(folder)?, self.files(model));
        replace(folder, &earlier, &files).map_err(|error| {
            for (name, _) in &files {
                // They only take room, of which there may be none.
                let _ = fs::remove_file(draft(folder, name));
            }
            CliError::local(&format!("write {}", folder.display()), error)
        })
    }
}

/// The folder for a training's result, if one can be written there: it is new, empty, or has an earlier result. Nothing is made yet.
pub(crate) fn out_folder(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    let folder = out.map_or_else(|| format!("{}-model", name.replace('/', "-")).into(), Path::to_owned);
    let failed = |error: io::Error| CliError::local(&format!("write {}", folder.display()), error);
    match fs::read_dir(&folder).map(|mut entries| entries.next().is_some()) {
        Ok(true) if !folder.join(LIST).is_file() => {
            let why = if folder.join(RECEIPT).exists() { PAID_FOR } else { "has files, and is no earlier result" };
            return Err(taken(&folder, why));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        _ => earlier_files(&folder)?,
    };
    // Rights alone do not tell: some file systems take no files from anybody.
    let existing = folder.ancestors().find(|above| above.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
    let probe = draft(existing, "probe");
    fs::write(&probe, LIST).and(fs::remove_file(&probe)).map_err(failed)?;
    Ok(folder)
}

/// The same for a result without a proof, which must not replace a model that was paid for.
pub(super) fn local_out_folder(out: Option<&Path>, name: &str) -> Result<PathBuf> {
    let folder = out_folder(out, name)?;
    if folder.join(RECEIPT).exists() { Err(taken(&folder, PAID_FOR)) } else { Ok(folder) }
}

fn taken(folder: &Path, why: &str) -> CliError {
    CliError::usage(format!("{} {why}: name another folder (--out)", folder.display()))
}

/// What the files beside the weights may be called.
pub(crate) fn paper_names() -> impl Iterator<Item = &'static str> {
    TOKENIZER_FILES.into_iter().chain([CONFIG, GENERATION_CONFIG, ADAPTER_CONFIG])
}

/// The files of a model in this folder, unless one of them is somebody else's.
fn earlier_files(folder: &Path) -> Result<Vec<&'static str>> {
    let list = fs::read_to_string(folder.join(LIST)).unwrap_or_default();
    let found: Vec<&str> =
        paper_names().chain([WEIGHTS, ADAPTER_WEIGHTS]).filter(|name| folder.join(name).exists()).collect();
    match found.iter().find(|name| !list.lines().any(|ours| ours == **name)) {
        Some(name) => Err(taken(folder, &format!("has a file {name} that is of no earlier result"))),
        None => Ok(found),
    }
}

fn replace(folder: &Path, earlier: &[&str], files: &[(String, Vec<u8>)]) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
    // Wherever this is cut off, the list has all that is ours.
    let mut list = File::options().create(true).append(true).open(folder.join(LIST))?;
    writeln!(list, "{}", names.join("\n"))?;
    for (name, bytes) in files {
        let mut file = File::create(draft(folder, name))?;
        file.write_all(bytes).and_then(|()| file.sync_all())?;
    }
    names.iter().try_for_each(|name| fs::rename(draft(folder, name), folder.join(name)))?;
    earlier.iter().filter(|name| !names.contains(name)).try_for_each(|name| fs::remove_file(folder.join(name)))?;
    fs::write(folder.join(LIST), names.join("\n") + "\n")
}

fn draft(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{LIST}-{}-{name}", std::process::id()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn papers_hold_only_known_files() {
        let of = |name: &str| Papers([(name.to_owned(), "{}".to_owned())].into());
        assert_eq!(Papers::from_bytes(&of(CONFIG).to_bytes()).ok(), Some(of(CONFIG)));
        for name in ["../config.json", "modeling.py", WEIGHTS, LIST] {
            assert!(Papers::from_bytes(&of(name).to_bytes()).is_err(), "{name}");
        }
    }
}
