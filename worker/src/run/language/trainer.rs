//! A task's handle to a language model. The model is loaded once per training job, and all
//! computation on it goes through this handle.

use super::shards::ShardFetcher;
use super::steps::board::Board;
use super::store::{LoadedModel, ledger_job};
use crate::{
    artifacts::blocking,
    compute::micros,
    hardware,
    run::{checked_files::CheckedFiles, failure::Failure, job::Job},
    throttle::Pacer,
};
use matrixai_hub::HubError;
use matrixai_language::{
    rounds::{checkpoint::LanguageCheckpoint, run::TrainingRun, segment},
    tokens::TokenDataset,
    transformer::Transformer,
};
use matrixai_model::WeightFile;
use matrixai_proto::v1;
use matrixai_protocol::{Hash, language::BaseModel};
use matrixai_training::{Context, segment::Segment, weights::Weights};
use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicU64, Ordering},
};

pub(super) struct ModelHandle<'a> {
    pub(super) job: &'a Job,
    /// The task's own context, because a training job that ends early has fewer rounds than when
    /// the model was loaded.
    pub(super) context: Arc<Context>,
    loaded: Arc<LoadedModel>,
    cpu_us: AtomicU64,
}

impl<'a> ModelHandle<'a> {
    pub(super) async fn acquire(job: &'a Job, context: &Arc<Context>) -> Result<Self, Failure> {
        let is_same = |loaded: &Arc<LoadedModel>| {
            let mut known = Context::clone(&loaded.context);
            known.spec.rounds = context.spec.rounds;
            known == **context && !loaded.has_failed()
        };
        // Drop another job's model before this one allocates its memory.
        let known = job.env.trainings.loaded().take().filter(is_same);
        let loaded = match known {
            Some(loaded) => loaded,
            None => Arc::new(load(job, context).await?),
        };
        *job.env.trainings.loaded() = Some(Arc::clone(&loaded));
        Ok(Self { job, context: Arc::clone(context), loaded, cpu_us: AtomicU64::new(0) })
    }

    pub(super) fn course(&self) -> TrainingRun<'_> {
        TrainingRun::new(&self.context, &self.loaded.tokens)
    }

    pub(super) fn initial_weights(&self) -> Arc<[f32]> {
        Arc::clone(&self.loaded.initial_weights)
    }

    /// Returns the model's files, which must be checked between computing a result and reporting it.
    pub(super) fn files(&self) -> &Arc<CheckedFiles> {
        &self.loaded.files
    }

    /// Keeps a lease's board for as long as the model is loaded, in place of the previous one.
    pub(super) fn keep_board(&self, board: Option<&Arc<Board>>) {
        *self.loaded.board.lock().unwrap_or_else(PoisonError::into_inner) = board.cloned();
    }

    pub(super) fn initial_checkpoint(&self) -> LanguageCheckpoint {
        LanguageCheckpoint::first(&self.loaded.initial_weights)
    }

    /// Runs `work` with the model on all cores. `work` must return `None` only when its pacer
    /// signals a stop, its device fails or a shard is lacking. A GPU's result is returned only if that GPU is sound.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TrainingRun<'_>, &mut Transformer, &mut Pacer<'_>) -> Option<T>
        + Send
        + 'static,
    ) -> Result<T, Failure> {
        let (context, loaded, cores) =
            (Arc::clone(&self.context), Arc::clone(&self.loaded), &self.job.env.compute);
        let shards = Arc::new(ShardFetcher::new(self.job));
        let source = Arc::clone(&shards);
        let working = cores.acquire_exclusive().await.run(&self.job.cancel, move |pacer| {
            let model = &mut *loaded.model.lock().unwrap_or_else(PoisonError::into_inner);
            let result = work(
                &TrainingRun::new(&context, &loaded.tokens).with_shard_source(&*source),
                model,
                pacer,
            );
            model.confirm().map(|()| result).transpose()
        });
        let ended = working.await;
        shards.check()?;
        let (result, cpu_time) = ended?;
        // Estimate the total CPU time, since the other threads run and pause along with the
        // measured one.
        self.cpu_us.fetch_add(micros(cpu_time * cores.concurrency()), Ordering::Relaxed);
        Ok(result?)
    }

    /// Runs `work`, which has a model of its own, at the same time as [`ModelHandle::compute`].
    pub(super) async fn compute_alongside<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TrainingRun<'_>, &mut Pacer<'_>) -> Option<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let (context, loaded) = (Arc::clone(&self.context), Arc::clone(&self.loaded));
        let shards = Arc::new(ShardFetcher::new(self.job));
        let source = Arc::clone(&shards);
        let working =
            self.job.env.compute.alongside_exclusive().run(&self.job.cancel, move |pacer| {
                work(&TrainingRun::new(&context, &loaded.tokens).with_shard_source(&*source), pacer)
            });
        let ended = working.await;
        shards.check()?;
        Ok(ended?.0)
    }

    /// Returns and resets the accumulated CPU time in microseconds.
    pub(super) fn take_cpu_us(&self) -> u64 {
        self.cpu_us.swap(0, Ordering::Relaxed)
    }

    /// Computes a segment, and checks the files from which it was computed.
    pub(super) async fn segment(
        &self,
        start: Arc<Weights>,
        round: u32,
        v: u32,
    ) -> Result<Segment, Failure> {
        let segment = self.compute(move |course, model, pacer| {
            segment::run(course, model, start.as_slice(), (round, v), pacer).ok()
        });
        let segment = segment.await?;
        self.files().check().await.map(|()| segment)
    }

    /// Stores an artifact locally until the ledger's verdict on the training job, and returns its
    /// hash.
    pub(super) async fn store(&self, bytes: Arc<[u8]>) -> Result<Hash, Failure> {
        let stored = self.job.env.trainings.write(self.context.job, bytes).await;
        stored.map_err(|error| {
            Failure::Internal(format!("cannot store a checkpoint or a delta: {error}"))
        })
    }

    /// Stores a checkpoint's weights and outer momentum locally, and returns their hashes.
    pub(super) async fn store_checkpoint(
        &self,
        created: &LanguageCheckpoint,
    ) -> Result<(Hash, Hash), Failure> {
        Ok((
            self.store(created.weights.to_bytes().into()).await?,
            self.store(created.momentum.to_bytes().into()).await?,
        ))
    }

    pub(super) async fn read_stored(&self, hash: &Hash) -> Option<Arc<[u8]>> {
        self.job.env.trainings.read(self.context.job, *hash).await
    }

    /// Returns the training job's chain of model checkpoints from the ledger, starting at round 0.
    pub(super) async fn chain(&self) -> Result<Vec<v1::RoundFigure>, Failure> {
        let job = ledger_job(&self.job.env.coordinators, self.context.job).await;
        let job = job.map_err(|status| {
            Failure::Internal(format!("cannot fetch the training job: {}", status.message()))
        })?;
        Ok(self.job.mask().removed(job).rounds)
    }
}

async fn load(job: &Job, context: &Arc<Context>) -> Result<LoadedModel, Failure> {
    let language = context.spec.language().expect("the task belongs to a language model").clone();
    let (needed, available) = (language.memory_bytes(), job.env.ram_bytes);
    if needed > available {
        return Err(Failure::Internal(format!(
            "the model needs {needed} bytes of memory, and there are {available}"
        )));
    }
    let data = job.fetch(&context.spec.dataset, context.spec.dataset_bytes).await?;
    let base = base_files(job, language.base.as_ref()).await?;
    let adapter = match language.adapter() {
        Some(file) => Some(job.fetch_mapped(file).await?),
        None => None,
    };
    let (context, device) = (Arc::clone(context), job.env.devices.for_models());
    let build = move || {
        let files = CheckedFiles::new(base.iter().chain(&adapter).cloned());
        let tokens = TokenDataset::parse(&data, &language).map_err(Failure::bad_data)?;
        let seed = TrainingRun::new(&context, &tokens).weights_seed();
        let model = Transformer::from_files(
            &language,
            &base,
            adapter.as_ref(),
            &seed,
            hardware::cores() as usize,
        );
        let model = model.map_err(Failure::bad_data)?;
        let initial_weights = model.trained().into();
        Ok(LoadedModel {
            context,
            tokens,
            initial_weights,
            model: Mutex::new(model.on_device(&device)?),
            files,
            board: Mutex::default(),
        })
    };
    job.compute(|_| Some(build())).await?.0
}

pub(in crate::run) async fn base_files(
    job: &Job,
    base: Option<&BaseModel>,
) -> Result<Vec<WeightFile>, Failure> {
    let mut files = Vec::new();
    let Some(base) = base else { return Ok(files) };
    for file in &base.files {
        let Some(model) = base.hub.clone() else {
            let mapped = job.artifacts.for_models().map(&file.sha256, file.bytes).await;
            files.push(mapped.map_err(Failure::from_download)?);
            continue;
        };
        let (store, file, cancel) =
            (Arc::clone(&job.env.trainings), file.clone(), job.cancel.clone());
        let mapped = blocking(move || store.base_file(&model, &file, &mut |_| !cancel.is_set()));
        files.push(mapped.await.map_err(|error| hub_failure(&error))?);
    }
    Ok(files)
}

/// Logs an error of the hub, and returns a failure without it, because the error may name the
/// owner's private hub and reports are public.
pub(in crate::run) fn hub_failure(error: &HubError) -> Failure {
    tracing::warn!(%error, "failed to download a base model");
    if error.is_permanent() {
        Failure::bad_data("the hub has no base model of this name, revision and hash")
    } else {
        Failure::internal("the base model could not be fetched from the hub")
    }
}
