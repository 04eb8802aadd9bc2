//! Fetches the files of a model, or only the pieces that a range of its layers needs.
//!
//! Pieces are written at their offsets into sparse files. Such a file is named after the pieces in
//! it, so its contents are the same on every machine, whatever else that machine has cached.

use crate::{
    artifacts::blocking,
    run::{failure::Failure, job::Job, language},
};
use matrixai_answers::{ModelFiles, ModelShape, PinnedModel, text::TextProcess};
use matrixai_model::WeightFile;
use matrixai_platform::{
    attributes::touch,
    fs::{FileExt as _, allocated_bytes, is_in_use, make_sparse, rename},
    process::own_program,
};
use matrixai_proto::{envelope::random, v1};
use matrixai_protocol::{Hash, Sha256, language::ModelFile, sha256};
use prost::Message as _;
use std::{
    fs::{self, File},
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The name of the directories with sparse files. `layers` beside them holds those of images.
const STAGES: &str = "model-stages";

/// Fetches the weights and any merged adapter as `job`, and the adapter and the texts as
/// `adapter_reader`. The two differ if a buyer has its own adapter on a listed model.
pub(super) async fn fetch(
    (job, adapter_reader): (&Job, &Job),
    model: &PinnedModel,
    layers: &Range<u32>,
) -> Result<ModelFiles, Failure> {
    let mut weights = Vec::new();
    if model.pieces.is_empty() {
        weights = language::base_files(job, Some(&model.weights)).await?;
    } else {
        for (index, file) in (0..).zip(&model.weights.files) {
            let pieces: Vec<_> = model.pieces_of(layers).filter(|of| of.file == index).collect();
            weights.push(sparse_file(job, model, file, &pieces).await?);
        }
    }
    let merged_adapter = match &model.merged_adapter {
        Some((_, file)) => Some(job.fetch_mapped(file).await?),
        None => None,
    };
    let adapter = match &model.adapter {
        Some((_, file)) => Some(adapter_reader.fetch_mapped(file).await?),
        None => None,
    };
    let texts = adapter_reader.fetch_mapped(&model.texts).await?;
    let vocabulary = match &model.shape {
        ModelShape::Decoder(decoder) => decoder.vocabulary,
        ModelShape::Encoder(config) => config.vocabulary,
    };
    let text = TextProcess::new(own_program(), texts, vocabulary);
    Ok(ModelFiles { weights, merged_adapter, adapter, text: Some(Arc::new(text)) })
}

async fn sparse_file(
    job: &Job,
    model: &PinnedModel,
    file: &ModelFile,
    pieces: &[&v1::ModelPiece],
) -> Result<WeightFile, Failure> {
    // A public model serves later buyers too, and a private one must leave with its tenant.
    let directory = match (&model.weights.hub, &job.tenant) {
        (None, Some(tenant)) => tenant.dir.join(STAGES),
        _ => job.env.trainings.data_directory().join(STAGES),
    };
    let mut name = Sha256::with_prefix(&file.bytes.to_le_bytes());
    pieces.iter().for_each(|piece| name.update(&piece.encode_length_delimited_to_vec()));
    let path = directory.join(hex::encode(name.finish()));
    if let Ok(mapped) = touch(&path).and_then(|()| WeightFile::map(&path)) {
        let (cached, wanted) = (mapped.clone(), pieces.iter().map(|of| (*of).clone()).collect());
        if blocking(move || has_pieces(&cached, wanted)).await {
            return Ok(mapped);
        }
        tracing::warn!(path = %path.display(), "a cached stage is corrupt; downloading it again");
    }
    let needed = pieces.iter().map(|piece| piece.bytes).sum();
    let (room, length) = (job.env.trainings.model_cache_bytes().saturating_sub(needed), file.bytes);
    let partial = blocking(move || PartialFile::create(&directory, length, room)).await;
    let partial = Arc::new(partial.map_err(Failure::internal)?);
    for piece in pieces {
        let (bytes, offset) = (fetch_piece(job, model, file, piece).await?, piece.offset);
        let partial = Arc::clone(&partial);
        // Syncing each piece keeps its pages from counting against the worker's memory limit.
        let write = move || {
            partial.file.write_all_at(&bytes, offset).and_then(|()| partial.file.sync_data())
        };
        blocking(write).await.map_err(Failure::internal)?;
    }
    let mapped = WeightFile::map(&partial.path).map_err(Failure::internal)?;
    match blocking(move || rename(&partial.path, &path)).await {
        // Windows refuses to replace a file that another task has mapped. This mapping stays valid.
        Err(error) if !is_in_use(&error) => Err(Failure::internal(error)),
        Ok(()) | Err(_) => Ok(mapped),
    }
}

/// Returns whether a sparse file has these pieces with their hashes.
fn has_pieces(file: &WeightFile, pieces: Vec<v1::ModelPiece>) -> bool {
    pieces.into_iter().all(|piece| {
        file.bytes().get(range_of(&piece)).is_some_and(|bytes| piece.sha256 == sha256(&[bytes]))
    })
}

fn range_of(piece: &v1::ModelPiece) -> Range<usize> {
    piece.offset as usize..(piece.offset + piece.bytes) as usize
}

/// Returns the parts of a model's files from which a range of its layers reads. The holes of a sparse
/// file are left out, because reading them would fill the page cache with zeros.
pub(super) fn weights_in_use(
    files: &ModelFiles,
    model: &PinnedModel,
    layers: &Range<u32>,
) -> Vec<WeightFile> {
    let pieces = model
        .pieces_of(layers)
        .map(|piece| files.weights[piece.file as usize].slice(range_of(piece)));
    let whole = files.weights.iter().filter(|_| model.pieces.is_empty());
    whole.chain(&files.merged_adapter).chain(&files.adapter).cloned().chain(pieces).collect()
}

async fn fetch_piece(
    job: &Job,
    model: &PinnedModel,
    file: &ModelFile,
    piece: &v1::ModelPiece,
) -> Result<Arc<[u8]>, Failure> {
    let malformed = || Failure::bad_data("a piece of the model has the wrong hash or size");
    let hash = Hash::try_from(piece.sha256.as_slice()).map_err(|_| malformed())?;
    let Some(hub) = model.weights.hub.clone() else {
        let bytes =
            job.artifacts.get_uncached(&hash, piece.bytes).await.map_err(Failure::from_download)?;
        return if bytes.len() as u64 == piece.bytes { Ok(bytes.into()) } else { Err(malformed()) };
    };
    let (store, file, cancel) = (Arc::clone(&job.env.trainings), file.clone(), job.cancel.clone());
    let range = piece.offset..piece.offset + piece.bytes;
    let read =
        move || store.hub().pinned_range((&hub, &file), range, &hash, &mut || !cancel.is_set());
    blocking(read).await.map(Arc::from).map_err(|error| language::hub_failure(&error))
}

/// A sparse file that is being filled. It is removed when dropped, unless it has been renamed.
struct PartialFile {
    path: PathBuf,
    file: File,
}

impl PartialFile {
    /// Creates the file, after evicting the least recently used ones until they take at most `room`
    /// bytes. A file that is mapped stays usable.
    fn create(directory: &Path, length: u64, room: u64) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let described = |entry: fs::DirEntry| {
            let (found, path) = (entry.metadata().ok()?, entry.path());
            Some((found.modified().ok()?, allocated_bytes(&path).ok()?, path))
        };
        let mut cached: Vec<_> = fs::read_dir(directory)?.flatten().filter_map(described).collect();
        cached.sort();
        let mut total: u64 = cached.iter().map(|(_, bytes, _)| bytes).sum();
        for (_, bytes, path) in cached {
            if total > room && fs::remove_file(path).is_ok() {
                total -= bytes;
            }
        }
        let name = hex::encode(random::<12>().map_err(io::Error::other)?);
        let path = directory.join(format!("{name}.part"));
        let partial = Self { file: File::create_new(&path)?, path };
        make_sparse(&partial.file);
        partial.file.set_len(length).map(|()| partial)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        fs::remove_file(&self.path).ok();
    }
}
