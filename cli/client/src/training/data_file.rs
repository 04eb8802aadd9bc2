//! Reads and decodes a file of examples or prompts, for both training and batch inference.

use super::{
    InputReader,
    data_source::{FILES_MAX, SourceFile, SourceFiles, SourceLimits, some_of, too_large},
};
use crate::{Error, Result, text};
use flate2::read::MultiGzDecoder;
use matrixai_protocol::{Hash, sha256};
use matrixai_tables::{TEXT_BYTES_MAX, TableText};
use matrixai_texts::content::DataContent;
use std::path::Path;

pub(super) const GZIP: &[u8] = &[0x1f, 0x8b];

/// A data file whose format has been recognised.
#[derive(Debug)]
pub struct DecodedFile {
    /// The SHA-256 of the file as it is stored, before decompression.
    pub hash: Hash,
    /// The decoded contents.
    pub content: DataContent,
    /// The reason why the text is not Unicode, if it has been read as Windows-1252 instead.
    pub encoding_error: Option<String>,
}

impl InputReader {
    /// Reads a data file of at most `bytes_max` bytes, which may be gzipped, and recognises its
    /// format. It may be on the Hugging Face Hub, as `hf://datasets/OWNER/NAME/PATH`. `column` is the name of a column that the user has chosen.
    ///
    /// # Errors
    /// Fails if the file cannot be read, is too large, is damaged or has no supported format.
    pub fn data_file(
        &self,
        path: &Path,
        bytes_max: u64,
        column: Option<&str>,
    ) -> Result<DecodedFile> {
        self.decode(&self.single_file(path, bytes_max)?, bytes_max, column)
    }

    /// Returns all files that these arguments stand for, and downloads at most `bytes` for each argument.
    pub(super) fn training_files(&self, arguments: &[&Path], bytes: u64) -> Result<SourceFiles> {
        let (limits, mut all) =
            (SourceLimits { bytes, is_single_file: false }, SourceFiles::default());
        for argument in arguments {
            let SourceFiles { files, notes } = self.source_files(argument, limits)?;
            all.files.extend(files);
            all.notes.extend(notes);
        }
        if all.files.len() > FILES_MAX {
            return Err(Error::usage(format!("the data has more than {FILES_MAX} files")));
        }
        if all.files.len() > 1 {
            let names: Vec<String> =
                all.files.iter().map(|file| file.name.display().to_string()).collect();
            all.notes.insert(
                0,
                format!("{} files are read in this order: {}.", names.len(), some_of(&names)),
            );
        }
        Ok(all)
    }

    pub(super) fn training_file(&self, file: &SourceFile) -> Result<DecodedFile> {
        let decoded = self.decode(file, TEXT_BYTES_MAX, None)?;
        // Spreadsheet programs save tables in Windows-1252, whereas other files may be damaged.
        match decoded
            .encoding_error
            .clone()
            .filter(|_| !matches!(decoded.content, DataContent::Table(_)))
        {
            Some(reason) => Err(Error::usage(reason).context(file.name.display())),
            None => Ok(decoded),
        }
    }

    /// Reads the examples of all files into memory. The hash of a single file is that file's own.
    pub(super) fn training_data(&self, files: &[SourceFile]) -> Result<DecodedFile> {
        let (mut hashes, mut parts, mut bytes) = (Vec::new(), Vec::new(), 0);
        if files.len() > 1
            && files.iter().map(SourceFile::stored_bytes).sum::<u64>() > TEXT_BYTES_MAX
        {
            return Err(too_large(TEXT_BYTES_MAX));
        }
        for file in files {
            let decoded = self.training_file(file)?;
            if files.len() == 1 {
                return Ok(decoded);
            }
            bytes += decoded.content.bytes() as u64;
            if bytes > TEXT_BYTES_MAX {
                return Err(too_large(TEXT_BYTES_MAX));
            }
            hashes.extend(decoded.hash);
            parts.push((file.name.display().to_string(), decoded.content));
        }
        Ok(DecodedFile {
            hash: sha256(&[&hashes]),
            content: DataContent::Files(parts),
            encoding_error: None,
        })
    }

    fn decode(
        &self,
        file: &SourceFile,
        bytes_max: u64,
        column: Option<&str>,
    ) -> Result<DecodedFile> {
        let path = &file.name;
        let invalid = |reason: String| Error::usage(reason).context(path.display());
        let (hash, bytes) = file.decompressed(bytes_max)?;
        if TableText::is_binary(&bytes) {
            let content = DataContent::Rows(self.json_rows(&bytes)?.map_err(invalid)?);
            return Ok(DecodedFile { hash, content, encoding_error: None });
        }
        let (text, encoding_error) = match unicode_text(bytes.clone()) {
            Ok(text) => (text, None),
            Err(reason) => match matrixai_tables::plain_text(&bytes) {
                Ok(text) => (text, Some(reason)),
                Err(_) => return Err(invalid(reason)),
            },
        };
        let content = DataContent::detect(text, &extension(path), column);
        Ok(DecodedFile {
            hash,
            content: content.map_err(|of| invalid(of.to_string()))?,
            encoding_error,
        })
    }
}

impl SourceFile {
    /// Returns the hash of the file, and its bytes after decompression.
    pub(super) fn decompressed(&self, bytes_max: u64) -> Result<(Hash, Vec<u8>)> {
        let mut bytes = text::bytes_of(&self.path, bytes_max)?;
        let hash = sha256(&[&bytes]);
        if bytes.starts_with(GZIP) {
            bytes =
                text::limited(&self.name, MultiGzDecoder::new(bytes.as_slice()), TEXT_BYTES_MAX)?;
        }
        Ok((hash, bytes))
    }
}

/// Returns a file's lowercase extension, or for a `.gz` file the one before that.
pub fn extension(path: &Path) -> String {
    without_gz_extension(path).extension().unwrap_or_default().to_string_lossy().to_lowercase()
}

pub(super) fn without_gz_extension(path: &Path) -> &Path {
    path.file_stem()
        .filter(|_| path.extension().is_some_and(|end| end.eq_ignore_ascii_case("gz")))
        .map_or(path, Path::new)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
pub(super) fn unicode_text(bytes: Vec<u8>) -> std::result::Result<String, String> {
    let zeros = bytes.contains(&0);
    match text::utf8(bytes) {
        Ok(text) if !text.contains('\0') => Ok(text),
        Err(reason) if !zeros => Err(reason),
        _ => Err("this is not a text file: save it as .txt, .jsonl, .csv or .parquet".to_owned()),
    }
}
