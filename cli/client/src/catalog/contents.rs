//! Checks that the contents of a new listing can be used. A listing never changes and a purchase is
//! never refunded, so a mistake must be found before the listing is published.

use super::truncation::truncated_format;
use crate::{
    Error, Result,
    embedding::PretrainedEncoder,
    text,
    training::{
        InputReader, extension,
        language::{
            Pretrained,
            source::{
                ADAPTER_CONFIG, ADAPTER_WEIGHTS, LFS_POINTER, ModelSource, WEIGHTS, map_weights,
            },
        },
        table::TableModel,
    },
    transfer::packing::{Source, UploadEntry},
};
use matrixai_model::weights;
use matrixai_texts::{adapter::AdapterConfig, tokenizer::CONFIG};
use matrixai_vm::{MODULE_BYTES_MAX, Module};
use std::{
    fs::{self, File},
    io::Read as _,
    path::Path,
};

/// The number of bytes at the start of a file that are examined.
const HEAD_BYTES: u64 = 4_096;
const WASM: &[u8] = b"\0asm";
/// The extensions of files that hold data or documents, and never a program.
const DATA_EXTENSIONS: &[&str] = &[
    "txt",
    "md",
    "pdf",
    "csv",
    "tsv",
    "json",
    "jsonl",
    "ndjson",
    "parquet",
    "xlsx",
    "xls",
    "ods",
    "gguf",
    "safetensors",
];

/// Refuses a path that is not a model which a buyer could load after downloading it.
pub(super) fn check_model_for_download(path: &Path, reader: &InputReader) -> Result<()> {
    let checked = if path.join(ADAPTER_CONFIG).is_file() {
        return check_adapter(path, reader);
    } else if path.join(CONFIG).is_file()
        || ModelSource::names_gguf(&path.to_string_lossy(), reader)
    {
        check_loads(path, reader)
    } else if path.join(WEIGHTS).is_file() || extension(path) == "safetensors" {
        TableModel::open(path, reader).map(drop).map_err(|error| {
            error.context(format_args!("without a {CONFIG}, it must be a model for tables"))
        })
    } else {
        let files = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut gguf =
            files.filter(|file| file.extension().is_some_and(|of| of == "gguf")).peekable();
        match gguf.peek() {
            Some(_) => gguf.try_for_each(|file| check_loads(&file, reader)),
            None => Err(not_a_model(path)),
        }
    };
    checked.map_err(|error| error.with_hint("; publish other files as `data`"))
}

/// Refuses a path that is not a model which hosts could load.
pub(super) fn check_model_for_use(path: &Path, reader: &InputReader) -> Result<()> {
    if path.is_dir() || ModelSource::names_gguf(&path.to_string_lossy(), reader) {
        check_loads(path, reader)
    } else {
        Err(not_a_model(path))
    }
}

/// Refuses a data set or an application whose files have no contents or are incomplete.
pub(super) fn check_files(path: &Path, files: &[UploadEntry]) -> Result<()> {
    let mut has_contents = false;
    for file in files {
        let head = match &file.source {
            Source::Explicit(path) | Source::Discovered(path) => head_of(path)?,
            Source::Buffered(bytes) => bytes.iter().take(HEAD_BYTES as usize).copied().collect(),
            Source::Folder | Source::Link(_) => continue,
        };
        if head.starts_with(LFS_POINTER) {
            return Err(Error::usage(format!(
                "{} is only a Git LFS pointer: download its contents with `git lfs pull`",
                file.path
            )));
        }
        has_contents |= file.bytes > HEAD_BYTES || !is_blank(&head);
    }
    if !has_contents {
        let subject = if path.is_dir() { "has only empty files" } else { "is empty" };
        return Err(Error::usage(format!(
            "{} {subject}, so there is nothing to sell",
            path.display()
        )));
    }
    if let Some(format) = truncated_format(path) {
        return Err(Error::usage(format!(
            "{} is not a complete {format} file: download or export it again",
            path.display()
        )));
    }
    Ok(())
}

/// Refuses an application that no job could run. One that is sold for download may be any program.
pub(super) fn check_application(path: &Path, by_use: bool) -> Result<()> {
    let head = if path.is_file() { head_of(path)? } else { Vec::new() };
    if by_use || path.is_file() && (extension(path) == "wasm" || head.starts_with(WASM)) {
        let rule = match by_use {
            true => "an application that is sold by use must be a WASI module".to_owned(),
            false => format!("{} is not a WASI module that jobs can run", path.display()),
        };
        if path.is_dir() {
            return Err(Error::usage(format!("{rule}, but {} is a directory", path.display())));
        }
        let module = Module::new(&text::bytes_of(path, MODULE_BYTES_MAX)?);
        return module.map(drop).map_err(|error| Error::usage(format!("{rule}: {error}")));
    }
    if path.is_file()
        && DATA_EXTENSIONS.contains(&extension(path).as_str())
        && !head.starts_with(b"#!")
    {
        return Err(Error::usage(format!("{} is not a program", path.display()))
            .with_hint(": publish it as `data` or as a `model`"));
    }
    Ok(())
}

/// Builds a model's tokenizer and chat template, and maps its weights, which checks them against its
/// configuration.
fn check_loads(path: &Path, reader: &InputReader) -> Result<()> {
    let name = path.to_string_lossy();
    if let Some(encoder) = PretrainedEncoder::open(&name, None, reader)? {
        return encoder.tokenizer().and_then(|_| encoder.load()).map(drop);
    }
    let model = Pretrained::open(Some(&name), None, None, reader)?;
    model.tokenizer()?.template().map_err(|error| Error::usage(format!("{name}: {error}")))?;
    model.open_model().map(drop)
}

/// Checks an adapter's own files, and that buyers can get its base model. The base is not
/// downloaded, because it is not part of the listing.
fn check_adapter(directory: &Path, reader: &InputReader) -> Result<()> {
    let source = ModelSource::Directory(directory.to_owned());
    let json = source.text(ADAPTER_CONFIG)?.unwrap_or_default();
    let in_file = |name: &str, reason: String| Error::usage(format!("{source}/{name}: {reason}"));
    let config =
        AdapterConfig::parse(&json).map_err(|of| in_file(ADAPTER_CONFIG, of.to_string()))?;
    let Some(base) = config.base else {
        return Err(in_file(ADAPTER_CONFIG, "`base_model_name_or_path` is missing".to_owned()));
    };
    if base.starts_with(['/', '.']) || reader.resolve(&base).exists() {
        return Err(Error::usage(
            "the adapter's base model is a local path, which buyers do not have",
        )
        .with_hint(": merge the adapter with `matrixai train --merge`, or sell it with --by-use"));
    }
    let file = map_weights(&source.tensors(ADAPTER_WEIGHTS)?.path)?;
    match weights::tensors(&file) {
        Ok(tensors) if tensors.is_empty() => {
            Err(in_file(ADAPTER_WEIGHTS, "it has no weights".to_owned()))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(in_file(ADAPTER_WEIGHTS, error.to_string())),
    }
}

fn not_a_model(path: &Path) -> Error {
    Error::usage(format!(
        "{} is not a model: name a GGUF file, or the directory of a model or a LoRA adapter",
        path.display()
    ))
}

fn head_of(path: &Path) -> Result<Vec<u8>> {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    read.map_err(|error| Error::local(&format!("read {}", path.display()), error))?;
    Ok(head)
}

/// Whether a file has only white space or empty JSON values, in any encoding and also if gzipped.
fn is_blank(bytes: &[u8]) -> bool {
    matrixai_tables::plain_text(bytes)
        .is_ok_and(|text| text.chars().all(|c| c.is_whitespace() || "[]{},".contains(c)))
}
