//! Assembles coded gradients from their blocks, and sums them. All decoding, hashing and file I/O
//! runs on a bounded number of blocking threads, one block at a time, so that jobs take turns and
//! the runtime's threads stay free for Raft.

use super::storage::{SpillFile, Storage, StoredBlock, locked};
use crate::telemetry::Metrics;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_gradients::{
    BLOCK_BYTES_MAX, block_count, block_range, gradient_hash, summing::BlockAdder,
};
use matrixai_proto::v1::GradientBlock;
use matrixai_protocol::{
    Hash,
    encryption::TAG_BYTES,
    steps::{StepRecord, gradient_limit},
};
use matrixai_state::steps::StepJob;
use std::{
    io,
    sync::{Arc, Mutex},
    thread,
};
use tokio::{sync::Semaphore, task::spawn_blocking};
use tonic::Status;

/// The bounds on the number of coding threads, which is otherwise half the number of cores.
const THREADS: (usize, usize) = (2, 16);

/// The blocks of a gradient, in order.
pub(super) type CodedGradient = Vec<Arc<StoredBlock>>;

/// The blocking threads that all jobs share, and their reusable buffers.
#[derive(Debug)]
pub(super) struct CodingPool {
    threads: usize,
    permits: Arc<Semaphore>,
    adders: Mutex<Vec<BlockAdder>>,
}

/// The dimensions of one job's gradients, and the resources with which they are processed.
#[derive(Debug)]
pub(super) struct GradientContext {
    values: usize,
    pub(super) batch: u32,
    /// Whether the shares are encrypted. A step's total then consists of its shares, one after the other.
    pub(super) is_encrypted: bool,
    pool: Arc<CodingPool>,
    pub(super) storage: Storage,
    pub(super) metrics: Arc<Metrics>,
}

/// A gradient whose blocks are arriving.
#[derive(Debug)]
pub(super) struct Assembly {
    blocks: Vec<Option<(Arc<StoredBlock>, Hash)>>,
    missing: usize,
    /// The largest magnitude of any value so far.
    largest: u32,
    spill: Arc<SpillFile>,
}

impl Default for CodingPool {
    fn default() -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let threads = (cores / 2).clamp(THREADS.0, THREADS.1);
        Self { threads, permits: Arc::new(Semaphore::new(threads)), adders: Mutex::default() }
    }
}

impl GradientContext {
    pub(super) fn new(
        StepJob { spec, is_encrypted, .. }: &StepJob,
        pool: Arc<CodingPool>,
        storage: Storage,
        metrics: Arc<Metrics>,
    ) -> Self {
        let values = spec.language().map_or(0, |language| language.trainable_parameters() as usize);
        Self { values, batch: spec.batch, is_encrypted: *is_encrypted, pool, storage, metrics }
    }

    /// Runs `work` on a blocking thread, once one of the pool's is free.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut BlockAdder) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let pool = Arc::clone(&self.pool);
        let permit = Arc::clone(&pool.permits).acquire_owned().await.map_err(io::Error::other)?;
        let task = spawn_blocking(move || {
            let mut adder = locked(&pool.adders).pop().unwrap_or_default();
            let result = work(&mut adder);
            locked(&pool.adders).push(adder);
            drop(permit);
            result
        });
        task.await?
    }

    /// Adds up validated shares, and returns their total and its hash.
    pub(super) async fn sum(
        &self,
        shares: &[CodedGradient],
        spill: &Arc<SpillFile>,
    ) -> io::Result<(CodedGradient, Hash)> {
        let sum_block = |index: usize| {
            let terms: Vec<_> = shares.iter().map(|share| Arc::clone(&share[index])).collect();
            let (values, spill) = (block_range(index, self.values).len(), Arc::clone(spill));
            self.blocking(move |adder| {
                adder.start(values);
                for term in terms {
                    adder.add(&term.read()?).map_err(io::Error::other)?;
                }
                let (coded, hash) = adder.finish();
                Ok((Arc::new(spill.store(coded)?), hash))
            })
        };
        let blocks = stream::iter(0..block_count(self.values)).map(sum_block);
        let (total, hashes): (_, Vec<Hash>) =
            blocks.buffered(self.pool.threads).try_collect().await?;
        Ok((total, gradient_hash(&hashes)))
    }

    /// Returns the number of gradients in a step's total.
    pub(super) const fn gradients_in(&self, record: &StepRecord) -> usize {
        if self.is_encrypted { record.shares.len() } else { 1 }
    }

    /// Returns the number of blocks in one gradient.
    pub(super) const fn blocks(&self) -> usize {
        block_count(self.values)
    }

    /// Returns the largest magnitude that the sum of this many examples can have.
    fn limit(&self, examples: usize) -> u32 {
        gradient_limit(self.batch).unsigned_abs() * examples.min(self.batch as usize) as u32
    }
}

impl Assembly {
    pub(super) fn new(context: &GradientContext, gradients: usize, spill: Arc<SpillFile>) -> Self {
        let missing = gradients * context.blocks();
        Self { blocks: vec![None; missing], missing, largest: 0, spill }
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Validates and stores a block.
    ///
    /// # Errors
    /// Returns INVALID_ARGUMENT for a block that is malformed, repeated or out of range, and
    /// RESOURCE_EXHAUSTED if neither memory nor disk space is left for it.
    pub(super) async fn add(
        &mut self,
        context: &GradientContext,
        block: GradientBlock,
    ) -> Result<(), Status> {
        let (index, data) = (block.index as usize, block.data);
        let malformed = || Status::invalid_argument(format!("gradient block {index} is malformed"));
        let Some(slot @ None) = self.blocks.get_mut(index) else {
            return Err(Status::invalid_argument(format!(
                "gradient block {index} does not exist or was sent twice"
            )));
        };
        if data.is_empty() || data.len() > BLOCK_BYTES_MAX + TAG_BYTES {
            return Err(malformed());
        }
        let (values, is_encrypted) =
            (block_range(index % context.blocks(), context.values).len(), context.is_encrypted);
        let (limit, spill) = (context.limit(context.batch as usize), Arc::clone(&self.spill));
        let stored = context.blocking(move |adder| {
            // Only the members can validate an encrypted block.
            let inspected = if is_encrypted {
                Ok(Default::default())
            } else {
                adder.inspect(&data, values, limit)
            };
            let Ok(inspected) = inspected else { return Ok(None) };
            Ok(Some((spill.store(data)?, inspected)))
        });
        let (block, (hash, largest)) =
            stored.await.map_err(storage_error)?.ok_or_else(malformed)?;
        *slot = Some((Arc::new(block), hash));
        (self.missing, self.largest) = (self.missing - 1, self.largest.max(largest));
        Ok(())
    }

    /// Returns the gradient, which is said to be the sum of this many examples and to have `hash`.
    ///
    /// # Errors
    /// Returns INVALID_ARGUMENT if a block is missing, a value is too large or the hash differs.
    pub(super) fn finish(
        self,
        context: &GradientContext,
        examples: usize,
        hash: &Hash,
    ) -> Result<CodedGradient, Status> {
        let (blocks, hashes): (_, Vec<Hash>) = self.blocks.into_iter().flatten().unzip();
        let problem = if self.missing > 0 {
            "a block of the gradient is missing"
        } else if self.largest > context.limit(examples) {
            "the gradient has a value that its examples cannot add up to"
        } else if !context.is_encrypted && gradient_hash(&hashes) != *hash {
            "the gradient does not have the stated hash"
        } else {
            return Ok(blocks);
        };
        Err(Status::invalid_argument(problem))
    }
}

/// Returns the coded size of a gradient, in bytes.
pub(super) fn coded_bytes(gradient: &CodedGradient) -> u64 {
    gradient.iter().map(|block| block.bytes as u64).sum()
}

pub(super) fn storage_error(error: io::Error) -> Status {
    Status::resource_exhausted(format!("the aggregator cannot store gradients: {error}"))
}
