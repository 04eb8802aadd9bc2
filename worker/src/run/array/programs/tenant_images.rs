//! The container images that this machine keeps for one tenant.

use matrixai_container::{Engine, LayerCache};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// A tenant's uploaded layers, and the records of its images in Docker or Podman.
#[derive(Debug)]
pub(crate) struct TenantImages {
    /// The tenant's directory.
    dir: PathBuf,
    layers: Mutex<Option<Arc<LayerCache>>>,
}

impl TenantImages {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), layers: Mutex::default() }
    }

    /// Removes the tenant's images from Docker or Podman. This call blocks.
    pub(crate) fn release(&self) -> io::Result<()> {
        Engine::release(&self.engine_records_dir(), 0)
    }

    /// Returns the directory that records which of the tenant's images Docker or Podman holds.
    pub(super) fn engine_records_dir(&self) -> PathBuf {
        self.dir.join("engine")
    }

    /// Returns the cache of the layers uploaded with the tenant's jobs. The first call blocks.
    pub(super) fn layers(&self, bytes_max: u64) -> io::Result<Arc<LayerCache>> {
        let mut layers = self.layers.lock().unwrap_or_else(PoisonError::into_inner);
        match &*layers {
            Some(cache) => Ok(Arc::clone(cache)),
            None => Ok(Arc::clone(
                layers.insert(Arc::new(LayerCache::open(&self.dir.join("layers"), bytes_max)?)),
            )),
        }
    }
}
