//! Tokenizes large data as a stream on all cores, and divides its examples among shards.
//!
//! The tokens of each part are cached under the part's hash, so an interrupted preparation resumes. Small
//! blocks of examples are shuffled over all shards, which mixes sorted data without a second copy of it.

use super::{
    LanguageOptions, hyperparameters,
    shard_store::{Block, PartHeader, ShardStore},
};
use crate::{
    Error, Result,
    cache::CacheEntry,
    training::{
        InputReader,
        data_source::SourceFile,
        data_stream::{DataPart, DataStream},
    },
};
use matrixai_language::tokens::{Example, SHARD_BYTES_MAX, SHARDS_MAX, ShardEntry, TokenDataset};
use matrixai_protocol::{Hash, philox::Draw, sha256};
use matrixai_texts::{
    datafile::DataFile,
    examples::Tokenized,
    layout::DataLayout,
    parts::read_part,
    records::TextRecord,
    report::{DataReport, PartPlace},
    tokenizer::{ModelTextFiles, ModelTokenizer},
};
use std::{
    path::Path,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

/// The most stored bytes of training data that are downloaded.
pub(super) const DATA_BYTES_MAX: u64 = 128 << 30;
const SHARD_BYTES: u64 = 8 << 20;
const SHARD_BYTES_MIN: u64 = 1 << 10;
const BLOCKS_PER_SHARD: u64 = 256;
/// The number of training examples in the index, from which evaluations draw.
const SAMPLE_EXAMPLES: usize = 256;
/// The size of the validation set, which every machine fetches with the index.
const VALIDATION_BYTES_MAX: u64 = 32 << 20;
const CACHE: &str = "tokens";

/// The result of tokenizing all parts, before their examples are divided.
pub(super) struct TokenizedStream {
    pub(super) statistics: Tokenized,
    pub(super) longest: usize,
    pub(super) highest_id: u32,
    pub(super) has_chats: bool,
    pub(super) count: usize,
    blocks: Vec<Block>,
    store: ShardStore,
    shard_bytes: u64,
}

struct TokenizedPart {
    hash: Hash,
    header: PartHeader,
    report: DataReport,
    place: PartPlace,
    has_chats: bool,
}

/// The fixed inputs of tokenizing a part.
struct PartTokenizer<'a> {
    files: &'a [SourceFile],
    layout: &'a DataLayout,
    reader: &'a InputReader,
    directory: &'a Path,
    sequence: usize,
    block_bytes: usize,
}

impl PartTokenizer<'_> {
    fn tokenize(&self, part: &DataPart, tokenizer: &mut ModelTokenizer) -> Result<TokenizedPart> {
        let file = &self.files[part.file];
        let (content, hash, offset) = self.reader.decode_part(part, file)?;
        let path = self.directory.join(hex::encode(hash));
        let cached = PartHeader::read(&path);
        let read = read_part(content, offset, |content| {
            let file = DataFile::of_part(content, self.layout)?;
            let records = if cached.is_some() { &[][..] } else { &file.records };
            Ok((Tokenized::of_records(records, tokenizer, self.sequence)?, file))
        });
        let (tokenized, DataFile { records, report, .. }) =
            read.map_err(|error| Error::usage(error.to_string()).context(file.name.display()))?;
        let header =
            cached.map_or_else(|| PartHeader::write(&path, &tokenized, self.block_bytes), Ok);
        Ok(TokenizedPart {
            header: header.map_err(|error| {
                Error::local(&format!("write in {}", self.directory.display()), error)
            })?,
            place: (offset, (self.files.len() > 1).then_some(part.file + 1)),
            has_chats: records.iter().any(TextRecord::is_chat),
            hash,
            report,
        })
    }
}

/// Maps items on all cores, each of which has its own state. It returns the results in order, or the error
/// of the first item that fails.
pub(super) fn map_in_order<I: Send, S, T: Send>(
    items: impl Iterator<Item = I> + Send,
    state: impl Fn() -> S + Sync,
    map: impl Fn(&mut S, I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let (items, results, has_failed) =
        (Mutex::new(items.enumerate()), Mutex::new(Vec::new()), AtomicBool::new(false));
    let next = || {
        items
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next()
            .filter(|_| !has_failed.load(Ordering::Relaxed))
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                let mut own = None;
                while let Some((number, item)) = next() {
                    let result = map(own.get_or_insert_with(&state), item);
                    has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
                    results.lock().unwrap_or_else(PoisonError::into_inner).push((number, result));
                }
            });
        }
    });
    let mut results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

impl TokenizedStream {
    /// Tokenizes all files, and adds what was found in them to `report`. `texts` are the tokenizer's files.
    pub(super) fn of(
        (files, layout, report): (&[SourceFile], &DataLayout, &mut DataReport),
        (tokenizer, texts): (&ModelTokenizer, &ModelTextFiles),
        (options, sequence): (&LanguageOptions, u32),
        reader: &InputReader,
    ) -> Result<Self> {
        let shard_bytes = options.shard_size.unwrap_or(SHARD_BYTES);
        if !(SHARD_BYTES_MIN..=SHARD_BYTES_MAX.into()).contains(&shard_bytes) {
            return Err(Error::usage(format!(
                "--shard-size must be 1KiB to {}MiB",
                SHARD_BYTES_MAX >> 20
            )));
        }
        let names: Vec<_> = files.iter().map(|file| std::path::absolute(&file.name).ok()).collect();
        let date = tokenizer.template_time().map(|time| time.date());
        let settings = format!(
            "{:?}",
            (
                env!("CARGO_PKG_VERSION"),
                tokenizer.version(),
                names,
                layout,
                sequence,
                shard_bytes,
                date,
                texts
            )
        );
        CacheEntry::prune(CACHE);
        let entry = CacheEntry::open(CACHE, &sha256(&[settings.as_bytes()]))?;
        let common = PartTokenizer {
            files,
            layout,
            reader,
            directory: &entry.path,
            sequence: sequence as usize,
            block_bytes: (shard_bytes / BLOCKS_PER_SHARD) as usize,
        };
        let (progress, bytes) = (
            reader.observer.tokenization(files.iter().map(SourceFile::stored_bytes).sum()),
            AtomicU64::new(0),
        );
        let parts = map_in_order(
            DataStream::new(files),
            || tokenizer.clone(),
            |tokenizer, part| {
                let part = part?;
                let tokenized = common.tokenize(&part, tokenizer)?;
                progress.transferred(part.stored_bytes);
                let size = tokenized.header.bytes();
                let fits = bytes.fetch_add(size, Ordering::Relaxed) + size
                    <= SHARDS_MAX as u64 * shard_bytes;
                fits.then_some(tokenized).ok_or_else(too_many_shards)
            },
        )?;
        let store =
            ShardStore::new(entry.path.clone(), parts.iter().map(|part| part.hash).collect());
        let mut all = Self {
            statistics: Tokenized::default(),
            longest: 0,
            highest_id: 0,
            has_chats: false,
            count: 0,
            blocks: Vec::new(),
            store,
            shard_bytes,
        };
        for (number, part) in (0..).zip(&parts) {
            report.merge(&part.report, part.place);
            all.statistics.merge_statistics(&part.header.statistics, part.place);
            all.longest = all.longest.max(part.header.longest);
            all.highest_id = all.highest_id.max(part.header.highest_id);
            all.has_chats |= part.has_chats;
            all.blocks.extend(part.header.blocks(number));
        }
        all.count = all.blocks.iter().map(|block| block.examples as usize).sum();
        Ok(all)
    }

    /// Divides the examples, of which there is at least one, among the validation set and the shards, and
    /// returns the index.
    pub(super) fn divide(
        self,
        options: &LanguageOptions,
    ) -> Result<(TokenDataset, ShardStore, Tokenized)> {
        let Self { mut blocks, mut store, count, shard_bytes, statistics, .. } = self;
        Draw::new(&sha256(&[b"MatrixAI/blocks/v1", &options.seed.unwrap_or(0).to_le_bytes()]), 0)
            .shuffle(&mut blocks);
        let mean_bytes =
            blocks.iter().map(|block| u64::from(block.bytes)).sum::<u64>().div_ceil(count as u64);
        let validation_size = hyperparameters::validation_size(options, count)?
            .min((VALIDATION_BYTES_MAX / mean_bytes) as usize);
        // As many blocks as possible contribute, since neighbouring examples resemble each other.
        let mut wanted = validation_size;
        while wanted > 0 {
            for block in
                blocks.iter_mut().filter(|block| block.held_back < block.examples).take(wanted)
            {
                (block.held_back, wanted) = (block.held_back + 1, wanted - 1);
            }
        }
        let (mut sample, mut validation) = (Vec::new(), Vec::new());
        for block in &blocks {
            let is_sampled = sample.len() < SAMPLE_EXAMPLES && block.held_back < block.examples;
            if is_sampled || block.held_back > 0 {
                let read = store.block(block)?;
                let mut copies = read.examples().map(|of| (of.ids.to_vec(), of.loss_mask.to_vec()));
                validation.extend(copies.by_ref().take(block.held_back as usize));
                sample.extend(copies.next().filter(|_| is_sampled));
            }
        }
        let (mut groups, mut bytes) = (Vec::<Vec<Block>>::new(), 0);
        for block in blocks.into_iter().filter(|block| block.held_back < block.examples) {
            bytes += u64::from(block.bytes);
            match groups.last_mut().filter(|_| bytes <= shard_bytes) {
                Some(group) => group.push(block),
                None => {
                    groups.push(vec![block]);
                    bytes = block.bytes.into();
                }
            }
        }
        if groups.len() > SHARDS_MAX {
            return Err(too_many_shards());
        }
        let entries = map_in_order(
            groups.iter(),
            || (),
            |(), blocks| {
                let (bytes, examples) = (
                    store.assemble(blocks)?,
                    blocks.iter().map(|of| of.examples - of.held_back).sum(),
                );
                Ok(ShardEntry { hash: sha256(&[&bytes]), examples, bytes: bytes.len() as u32 })
            },
        )?;
        store.shards = entries.iter().map(|entry| entry.hash).zip(groups).collect();
        let examples =
            sample.iter().chain(&validation).map(|(ids, loss_mask)| Example { ids, loss_mask });
        let index =
            TokenDataset::new(examples, validation_size, sha256(&[store.parts.as_flattened()]))
                .and_then(|set| set.with_shards(entries));
        Ok((index.map_err(|error| Error::usage(error.to_string()))?, store, statistics))
    }
}

fn too_many_shards() -> Error {
    Error::usage(format!("the tokens need more than {SHARDS_MAX} shards"))
        .with_hint(": raise --shard-size, or select fewer files")
}
