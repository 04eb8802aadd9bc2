//! Downloads an image's layers and unpacks them while they stream in. Registry layers go into the
//! cache that all jobs share, and layers uploaded with a job go into its account's private cache.

use super::resources::ContainerResources;
use crate::{
    artifacts::blocking,
    cancel::Cancel,
    run::{
        array::programs::{
            pack::CONCURRENT_DOWNLOADS, pack_part::hash_of, prepare_error::PrepareError,
        },
        failure::Failure,
        job::Job,
        tenants::Tenant,
    },
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_container::{CachedLayer, Engine, IdMap};
use matrixai_encryption::DataRole;
use matrixai_images::{Digest, Repository, RetrySleep, is_transient};
use matrixai_proto::v1::{Image, ImageLayer, PackPart};
use matrixai_protocol::sha256;
use std::{
    io::{self, Cursor, Read},
    sync::{Arc, OnceLock},
};
use tokio::{runtime::Handle, sync::mpsc};

/// The maximum number of layers, which is Docker's limit and what fits in an overlay's mount
/// options.
const LAYERS_MAX: usize = 127;
/// The number of image layers that are unpacked concurrently.
const CONCURRENT_UNPACKS: usize = 3;
/// These messages go into the public ledger, so they do not name the image.
const REGISTRY_UNAVAILABLE: &str = "the image's registry is unavailable or limits pulls; try \
    later, or send the layers with the job (`--layers copy`)";
const PART_UNAVAILABLE: &str =
    "a layer of the job's image could not be fetched from the coordinators";

/// Records that a layer download failed for a reason that is not the job's fault. Unpacking reduces
/// errors to text, so its error cannot carry that distinction.
#[derive(Debug, Clone, Default)]
struct Outage(Arc<OnceLock<&'static str>>);

impl Outage {
    fn record(&self, reason: &'static str) {
        self.0.get_or_init(|| reason);
    }

    /// Classifies a failure. A fault of the job fails all its tasks. Anything else fails only this
    /// lease, and the next lease pulls again.
    fn classify(&self, cancel: &Cancel, text: String) -> PrepareError {
        match self.0.get() {
            _ if cancel.is_set() => PrepareError::Lease(Failure::Stopped),
            Some(reason) => {
                tracing::warn!(error = text, "failed to download a layer");
                PrepareError::Lease(Failure::internal(reason))
            }
            None => PrepareError::Tasks(text),
        }
    }
}

/// Returns an image's unpacked layers, lowest first, and the number of bytes downloaded.
pub(super) async fn fetch(
    job: &Job,
    resources: &Arc<ContainerResources>,
    image: &Image,
    ids: IdMap,
) -> Result<(Vec<CachedLayer>, u64), PrepareError> {
    if !(1..=LAYERS_MAX).contains(&image.layers.len()) {
        return Err(PrepareError::Tasks(format!(
            "an image must have 1 to {LAYERS_MAX} layers, but this one has {}",
            image.layers.len()
        )));
    }
    let shared = Arc::new(image.clone());
    let fetching = stream::iter(0..image.layers.len()).map(|number| {
        let (job, resources, image) = (job.clone(), Arc::clone(resources), Arc::clone(&shared));
        blocking(move || {
            let outage = Outage::default();
            let cached = fetch_layer(&job, &resources, &image, &image.layers[number], ids, &outage);
            cached.map_err(|error| {
                outage.classify(&job.cancel, format!("image {}: {error}", image.name))
            })
        })
    });
    let cached: Vec<(CachedLayer, u64)> =
        fetching.buffered(CONCURRENT_UNPACKS).try_collect().await?;
    let bytes = cached.iter().fold(0u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
    Ok((cached.into_iter().map(|(layer, _)| layer).collect(), bytes))
}

/// Loads an image into Docker or Podman and returns its name there. Its layers were verified when
/// they were cached. This call blocks.
pub(super) fn load_into_engine(
    job: &Job,
    resources: &ContainerResources,
    engine: &Engine,
    image: &Image,
) -> Result<String, PrepareError> {
    let tenant = tenant_of(job)?;
    let layers = image
        .layers
        .iter()
        .map(|layer| Ok((digest(&layer.diff_id)?, blob_size(layer))))
        .collect::<io::Result<Vec<_>>>()?;
    let tag = sha256(&layers.iter().map(|(diff_id, _)| diff_id.as_slice()).collect::<Vec<_>>());
    let (name, runtime) =
        (format!("{}:{}", hex::encode(tenant.id), hex::encode(tag)), Handle::current());
    let outage = Outage::default();
    let provided =
        engine.ensure_image((&tenant.images.engine_records_dir(), &name), &layers, |number| {
            let _runtime = runtime.enter();
            open(job, resources, image, &image.layers[number], &outage)
        });
    provided.map_err(|error| outage.classify(&job.cancel, error.to_string()))
}

/// Returns a layer from the cache, downloading it if necessary, and the number of bytes downloaded.
/// This call blocks.
fn fetch_layer(
    job: &Job,
    resources: &ContainerResources,
    image: &Image,
    layer: &ImageLayer,
    ids: IdMap,
    outage: &Outage,
) -> io::Result<(CachedLayer, u64)> {
    let (diff_id, mut fetched) = (digest(&layer.diff_id)?, 0);
    let blob = || {
        fetched = blob_size(layer);
        open(job, resources, image, layer, outage)
    };
    let cached = if layer.parts.is_empty() {
        resources.layer_cache.get(&diff_id, ids, blob)?
    } else if let Some(public) = resources.layer_cache.find(&diff_id, ids) {
        public
    } else {
        tenant_of(job)?
            .images
            .layers(resources.settings.layers_bytes_max)?
            .get(&diff_id, ids, blob)?
    };
    Ok((cached, fetched))
}

/// Opens a layer's blob, from its registry or from the job's artifacts.
fn open(
    job: &Job,
    resources: &ContainerResources,
    image: &Image,
    layer: &ImageLayer,
    outage: &Outage,
) -> io::Result<Box<dyn Read + Send>> {
    let blob = if layer.parts.is_empty() {
        let repository =
            Repository { registry: image.registry.clone(), name: image.repository.clone() };
        let pulled = resources.puller.with_retry_sleep(retry_sleep(&job.cancel)).blob(
            &repository,
            &digest(&layer.digest)?,
            layer.bytes,
        );
        pulled.map_err(|error| {
            io::Error::other(format!("{error}; `--layers copy` sends it with the job"))
        })?
    } else {
        Box::new(PartsReader::fetch(job.clone(), layer.parts.clone(), outage.clone()))
    };
    Ok(Box::new(CancellableReader { blob, cancel: job.cancel.clone(), outage: outage.clone() }))
}

/// Returns a retry delay that is interrupted when the lease is cancelled.
fn retry_sleep(cancel: &Cancel) -> RetrySleep {
    let (cancel, runtime) = (cancel.clone(), Handle::current());
    RetrySleep::new(move |time, error| {
        tracing::info!(%error, ?time, "an image pull failed; retrying after a delay");
        runtime.block_on(async { cancel.guard(tokio::time::sleep(time)).await }).is_some()
    })
}

fn blob_size(layer: &ImageLayer) -> u64 {
    if layer.parts.is_empty() {
        layer.bytes
    } else {
        layer.parts.iter().map(|part| u64::from(part.bytes)).sum()
    }
}

fn digest(bytes: &[u8]) -> io::Result<Digest> {
    Digest::try_from(bytes).map_err(|_| io::Error::other("a layer has no digest"))
}

fn tenant_of(job: &Job) -> io::Result<&Tenant> {
    job.tenant.as_deref().ok_or_else(|| io::Error::other("the job has no tenant on this worker"))
}

/// A reader of an image layer's blob that fails once the lease that needs it is cancelled.
struct CancellableReader<R> {
    blob: R,
    cancel: Cancel,
    outage: Outage,
}

impl<R: Read> Read for CancellableReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.cancel.is_set() {
            return Err(io::Error::other("the lease was cancelled"));
        }
        self.blob.read(into).inspect_err(|error| {
            if is_transient(error) {
                self.outage.record(REGISTRY_UNAVAILABLE);
            }
        })
    }
}

/// A reader over a sequence of artifacts, which are prefetched. They are not cached, because the
/// unpacked layer is.
struct PartsReader {
    receiver: mpsc::Receiver<Result<Vec<u8>, Failure>>,
    current: Cursor<Vec<u8>>,
    outage: Outage,
}

impl PartsReader {
    fn fetch(job: Job, parts: Vec<PackPart>, outage: Outage) -> Self {
        let (to, receiver) = mpsc::channel(1);
        Handle::current().spawn(async move {
            let job = &job;
            let fetch = |part: PackPart| async move {
                job.fetch_uncached(DataRole::Input, &hash_of(&part)?, part.bytes.into()).await
            };
            let mut fetching = stream::iter(parts).map(fetch).buffered(CONCURRENT_DOWNLOADS);
            while let Some(Some(part)) = job.cancel.guard(fetching.next()).await {
                if to.send(part).await.is_err() {
                    break;
                }
            }
        });
        Self { receiver, current: Cursor::default(), outage }
    }
}

impl Read for PartsReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.current.read(into)? {
                0 if !into.is_empty() => match self.receiver.blocking_recv() {
                    Some(Ok(part)) => self.current = Cursor::new(part),
                    Some(Err(Failure::LostInput(error))) => {
                        self.outage.record(PART_UNAVAILABLE);
                        return Err(io::Error::other(error));
                    }
                    Some(Err(_)) => return Err(io::Error::other("a layer has an invalid part")),
                    None => return Ok(0),
                },
                count => return Ok(count),
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_images::Puller;
    use std::{
        io::{BufRead as _, BufReader, Write as _},
        net::TcpListener,
    };

    /// Returns the error of a pull that a mock registry answers with these statuses in turn. The
    /// puller retries once.
    fn pull_error(statuses: [u16; 2], cancel: &Cancel) -> PrepareError {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let registry = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            for (status, mut stream) in statuses.into_iter().zip(listener.incoming().flatten()) {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                write!(
                    stream,
                    "HTTP/1.1 {status} Mock\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                )
                .unwrap();
            }
        });
        let retried = OnceLock::new();
        let puller = Puller::new(std::slice::from_ref(&registry), &[])
            .with_retry_sleep(RetrySleep::new(move |_, _| retried.set(()).is_ok()));
        let blob =
            puller.blob(&Repository { registry, name: "secret".to_owned() }, &[0; 32], 1).unwrap();
        let outage = Outage::default();
        let error = CancellableReader { blob, cancel: Cancel::default(), outage: outage.clone() }
            .read(&mut [0])
            .unwrap_err();
        server.join().unwrap();
        outage.classify(cancel, error.to_string())
    }

    #[test]
    fn only_a_permanent_failure_is_remembered_as_the_jobs_fault() {
        let cancel = Cancel::default();
        let outage = pull_error([503, 429], &cancel);
        assert!(
            matches!(&outage, PrepareError::Lease(Failure::Internal(reason)) if !reason.contains("secret")),
            "{outage:?}"
        );
        assert!(
            matches!(pull_error([503, 404], &cancel), PrepareError::Tasks(reason) if reason.contains("does not have"))
        );
        cancel.set();
        assert!(matches!(pull_error([503, 404], &cancel), PrepareError::Lease(Failure::Stopped)));
    }
}
