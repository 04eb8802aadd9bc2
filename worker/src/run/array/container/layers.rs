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
use matrixai_images::{Digest, Repository};
use matrixai_proto::v1::{Image, ImageLayer, PackPart};
use matrixai_protocol::sha256;
use std::{
    io::{self, Cursor, Read},
    sync::Arc,
};
use tokio::{runtime::Handle, sync::mpsc};

/// What an overlay's options have room for, and Docker allows.
const LAYERS_MAX: usize = 127;
/// Layers that are unpacked at once.
const UNPACKED_AT_ONCE: usize = 3;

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
        blocking(move || shelve(&job, &equipment, &image, &image.layers[number], ids))
    });
    let shelved: io::Result<Vec<(Shelved, u64)>> = shelving.buffered(UNPACKED_AT_ONCE).try_collect().await;
    let shelved = shelved.map_err(|error| Setback::Tasks(format!("image {}: {error}", image.name)))?;
    let bytes = shelved.iter().fold(0u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
    Ok((shelved.into_iter().map(|(layer, _)| layer).collect(), bytes))
}

/// Has the engine take the image, whose layers were checked when they were shelved; answers its name there. Blocks.
pub(super) fn lend(job: &Job, equipment: &Equipment, engine: &Engine, image: &Image) -> io::Result<String> {
    let tenant = tenant_of(job)?;
    let layers = image
        .layers
        .iter()
        .map(|layer| Ok((digest(&layer.diff_id)?, bytes_of(layer))))
        .collect::<io::Result<Vec<_>>>()?;
    let tag = sha256(&layers.iter().map(|(diff_id, _)| diff_id.as_slice()).collect::<Vec<_>>());
    let (name, runtime) = (format!("{}:{}", hex::encode(tenant.id), hex::encode(tag)), Handle::current());
    engine.provide((&tenant.engine_notes(), &name), &layers, |number| {
        let _runtime = runtime.enter();
        open(job, equipment, image, &image.layers[number])
    })
}

/// Blocks.
fn shelve(
    job: &Job,
    equipment: &Equipment,
    image: &Image,
    layer: &ImageLayer,
    ids: IdMap,
) -> io::Result<(Shelved, u64)> {
    let (diff_id, mut fetched) = (digest(&layer.diff_id)?, 0);
    let blob = || {
        fetched = bytes_of(layer);
        open(job, equipment, image, layer)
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
fn open(job: &Job, equipment: &Equipment, image: &Image, layer: &ImageLayer) -> io::Result<Box<dyn Read + Send>> {
    let blob = if layer.parts.is_empty() {
        let repository = Repository { registry: image.registry.clone(), name: image.repository.clone() };
        let pulled = equipment.puller.blob(&repository, &digest(&layer.digest)?, layer.bytes);
        pulled.map_err(|error| io::Error::other(format!("{error}; `--layers copy` sends it with the job")))?
    } else {
        Box::new(Parts::fetch(job.clone(), layer.parts.clone()))
    };
    Ok(Box::new(Wanted { blob, cancel: job.cancel.clone() }))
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
}

impl<R: Read> Read for Wanted<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.cancel.is_set() { Err(io::Error::other("its lease has ended")) } else { self.blob.read(into) }
    }
}

/// Artifacts as one stream, fetched ahead of who reads them. They are not cached: their layer is.
struct Parts {
    coming: mpsc::Receiver<Result<Vec<u8>, Failure>>,
    present: Cursor<Vec<u8>>,
}

impl Parts {
    fn fetch(job: Job, parts: Vec<PackPart>) -> Self {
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
        Self { coming, present: Cursor::default() }
    }
}

impl Read for Parts {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.present.read(into)? {
                0 if !into.is_empty() => match self.coming.blocking_recv() {
                    Some(Ok(part)) => self.present = Cursor::new(part),
                    Some(Err(Failure::LostInput(error))) => return Err(io::Error::other(error)),
                    Some(Err(_)) => return Err(io::Error::other("a layer has a part that is none")),
                    None => return Ok(0),
                },
                count => return Ok(count),
            }
        }
    }
}
