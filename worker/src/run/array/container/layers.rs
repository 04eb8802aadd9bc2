//! An image's layers onto this machine's shelves, unpacked while they come: from their registry onto the shelf that all jobs share, and from the
//! job's own files onto its account's.

use super::{
    super::{
        super::{Failure, Job, tenants::Tenant},
        bundle::Setback,
        pack::{FETCHED_AT_ONCE, hash_of},
    },
    Equipment,
};
use crate::{artifacts::blocking, cancel::Cancel};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use matrixai_container::{Engine, IdMap, Shelved};
use matrixai_images::{Digest, Pause, Repository, is_transient};
use matrixai_proto::v1::{Image, ImageLayer, PackPart};
use matrixai_protocol::sha256;
use std::{
    io::{self, Cursor, Read},
    sync::{Arc, OnceLock},
};
use tokio::{runtime::Handle, sync::mpsc};

/// What an overlay's options have room for, and Docker allows.
const LAYERS_MAX: usize = 127;
/// Layers that are unpacked at once.
const UNPACKED_AT_ONCE: usize = 3;
/// These reasons go into the ledger, which everybody reads, so they do not name the image.
const REGISTRY_UNAVAILABLE: &str = "the registry of its image is unavailable or limits pulls; try later, or send the layers with the job (`--layers copy`)";
const PART_UNAVAILABLE: &str = "a layer of its image could not be fetched from the coordinators";

/// Notes that a layer did not arrive for a reason that is not the job's fault. Unpacking turns errors into text, so the error that
/// comes out of it cannot tell.
#[derive(Debug, Clone, Default)]
struct Outage(Arc<OnceLock<&'static str>>);

impl Outage {
    fn note(&self, why: &'static str) {
        self.0.get_or_init(|| why);
    }

    /// A fault of the job is remembered for all its tasks. Anything else fails only this lease, and the next one pulls again.
    fn setback(&self, cancel: &Cancel, text: String) -> Setback {
        match self.0.get() {
            _ if cancel.is_set() => Setback::Lease(Failure::Stopped),
            Some(why) => {
                tracing::warn!(error = text, "a layer did not arrive");
                Setback::Lease(Failure::internal(why))
            }
            None => Setback::Tasks(text),
        }
    }
}

/// Answers them, the lowest first, and the bytes that had to come.
pub(super) async fn fetch(
    job: &Job,
    equipment: &Arc<Equipment>,
    image: &Image,
    ids: IdMap,
) -> Result<(Vec<Shelved>, u64), Setback> {
    if !(1..=LAYERS_MAX).contains(&image.layers.len()) {
        return Err(Setback::Tasks(format!("an image has 1 to {LAYERS_MAX} layers, this one {}", image.layers.len())));
    }
    let shared = Arc::new(image.clone());
    let shelving = stream::iter(0..image.layers.len()).map(|number| {
        let (job, equipment, image) = (job.clone(), Arc::clone(equipment), Arc::clone(&shared));
        blocking(move || {
            let outage = Outage::default();
            let shelved = shelve(&job, &equipment, &image, &image.layers[number], ids, &outage);
            shelved.map_err(|error| outage.setback(&job.cancel, format!("image {}: {error}", image.name)))
        })
    });
    let shelved: Vec<(Shelved, u64)> = shelving.buffered(UNPACKED_AT_ONCE).try_collect().await?;
    let bytes = shelved.iter().fold(0u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
    Ok((shelved.into_iter().map(|(layer, _)| layer).collect(), bytes))
}

/// Has the engine take the image, whose layers were checked when they were shelved; answers its name there. Blocks.
pub(super) fn lend(job: &Job, equipment: &Equipment, engine: &Engine, image: &Image) -> Result<String, Setback> {
    let tenant = tenant_of(job)?;
    let layers = image
        .layers
        .iter()
        .map(|layer| Ok((digest(&layer.diff_id)?, bytes_of(layer))))
        .collect::<io::Result<Vec<_>>>()?;
    let tag = sha256(&layers.iter().map(|(diff_id, _)| diff_id.as_slice()).collect::<Vec<_>>());
    let (name, runtime) = (format!("{}:{}", hex::encode(tenant.id), hex::encode(tag)), Handle::current());
    let outage = Outage::default();
    let provided = engine.provide((&tenant.engine_notes(), &name), &layers, |number| {
        let _runtime = runtime.enter();
        open(job, equipment, image, &image.layers[number], &outage)
    });
    provided.map_err(|error| outage.setback(&job.cancel, error.to_string()))
}

/// Blocks.
fn shelve(
    job: &Job,
    equipment: &Equipment,
    image: &Image,
    layer: &ImageLayer,
    ids: IdMap,
    outage: &Outage,
) -> io::Result<(Shelved, u64)> {
    let (diff_id, mut fetched) = (digest(&layer.diff_id)?, 0);
    let blob = || {
        fetched = bytes_of(layer);
        open(job, equipment, image, layer, outage)
    };
    let shelved = if layer.parts.is_empty() {
        equipment.shelf.get(&diff_id, ids, blob)?
    } else if let Some(public) = equipment.shelf.find(&diff_id, ids) {
        public
    } else {
        tenant_of(job)?.layers(equipment.settings.layers_bytes_max)?.get(&diff_id, ids, blob)?
    };
    Ok((shelved, fetched))
}

/// A layer's blob.
fn open(
    job: &Job,
    equipment: &Equipment,
    image: &Image,
    layer: &ImageLayer,
    outage: &Outage,
) -> io::Result<Box<dyn Read + Send>> {
    let blob = if layer.parts.is_empty() {
        let repository = Repository { registry: image.registry.clone(), name: image.repository.clone() };
        let pulled =
            equipment.puller.pausing(pause(&job.cancel)).blob(&repository, &digest(&layer.digest)?, layer.bytes);
        pulled.map_err(|error| io::Error::other(format!("{error}; `--layers copy` sends it with the job")))?
    } else {
        Box::new(Parts::fetch(job.clone(), layer.parts.clone(), outage.clone()))
    };
    Ok(Box::new(Wanted { blob, cancel: job.cancel.clone(), outage: outage.clone() }))
}

/// Pauses between retries that end with the lease.
fn pause(cancel: &Cancel) -> Pause {
    let (cancel, runtime) = (cancel.clone(), Handle::current());
    Pause::new(move |time, error| {
        tracing::info!(%error, ?time, "a pull is retried after a pause");
        runtime.block_on(async { cancel.guard(tokio::time::sleep(time)).await }).is_some()
    })
}

fn bytes_of(layer: &ImageLayer) -> u64 {
    if layer.parts.is_empty() { layer.bytes } else { layer.parts.iter().map(|part| u64::from(part.bytes)).sum() }
}

fn digest(bytes: &[u8]) -> io::Result<Digest> {
    Digest::try_from(bytes).map_err(|_| io::Error::other("a layer has no digest"))
}

fn tenant_of(job: &Job) -> io::Result<&Tenant> {
    job.tenant.as_deref().ok_or_else(|| io::Error::other("this is nobody's job"))
}

/// A blob that ends with the lease that wants it.
struct Wanted<R> {
    blob: R,
    cancel: Cancel,
    outage: Outage,
}

impl<R: Read> Read for Wanted<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.cancel.is_set() {
            return Err(io::Error::other("its lease has ended"));
        }
        self.blob.read(into).inspect_err(|error| {
            if is_transient(error) {
                self.outage.note(REGISTRY_UNAVAILABLE);
            }
        })
    }
}

/// Artifacts as one stream, fetched ahead of who reads them. They are not cached: their layer is.
struct Parts {
    coming: mpsc::Receiver<Result<Vec<u8>, Failure>>,
    present: Cursor<Vec<u8>>,
    outage: Outage,
}

impl Parts {
    fn fetch(job: Job, parts: Vec<PackPart>, outage: Outage) -> Self {
        let (to, coming) = mpsc::channel(1);
        Handle::current().spawn(async move {
            let artifacts = &job.artifacts;
            let fetch = |part: PackPart| async move {
                artifacts.get_unkept(&hash_of(&part)?, part.bytes.into()).await.map_err(Failure::unfetched)
            };
            let mut fetching = stream::iter(parts).map(fetch).buffered(FETCHED_AT_ONCE);
            while let Some(Some(part)) = job.cancel.guard(fetching.next()).await {
                if to.send(part).await.is_err() {
                    break;
                }
            }
        });
        Self { coming, present: Cursor::default(), outage }
    }
}

impl Read for Parts {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.present.read(into)? {
                0 if !into.is_empty() => match self.coming.blocking_recv() {
                    Some(Ok(part)) => self.present = Cursor::new(part),
                    Some(Err(Failure::LostInput(error))) => {
                        self.outage.note(PART_UNAVAILABLE);
                        return Err(io::Error::other(error));
                    }
                    Some(Err(_)) => return Err(io::Error::other("a layer has a part that is none")),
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

    /// The result of a pull that a registry answers with these statuses in turn, where the puller retries once.
    fn setback(statuses: [u16; 2], cancel: &Cancel) -> Setback {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let registry = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            for (status, mut stream) in statuses.into_iter().zip(listener.incoming().flatten()) {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                write!(stream, "HTTP/1.1 {status} Mock\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").unwrap();
            }
        });
        let retried = OnceLock::new();
        let puller =
            Puller::new(std::slice::from_ref(&registry), &[]).pausing(Pause::new(move |_, _| retried.set(()).is_ok()));
        let blob = puller.blob(&Repository { registry, name: "secret".to_owned() }, &[0; 32], 1).unwrap();
        let outage = Outage::default();
        let error = Wanted { blob, cancel: Cancel::default(), outage: outage.clone() }.read(&mut [0]).unwrap_err();
        server.join().unwrap();
        outage.setback(cancel, error.to_string())
    }

    #[test]
    fn only_a_permanent_failure_is_remembered_as_the_jobs_fault() {
        let cancel = Cancel::default();
        let outage = setback([503, 429], &cancel);
        assert!(matches!(&outage, Setback::Lease(Failure::Internal(why)) if !why.contains("secret")), "{outage:?}");
        assert!(matches!(setback([503, 404], &cancel), Setback::Tasks(why) if why.contains("does not have")));
        cancel.set();
        assert!(matches!(setback([503, 404], &cancel), Setback::Lease(Failure::Stopped)));
    }
}
