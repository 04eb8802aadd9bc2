//! The job keys that a client and its clones have opened.

use matrixai_encryption::Cipher;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

/// The number of jobs above which their keys are forgotten, and opened again when they are needed.
const KNOWN_MAX: usize = 4_096;

/// A key, and whether the reader has sealed it itself.
pub(crate) type OpenedKey = (Cipher, bool);

/// The keys of the jobs that a client has submitted or read, by job id.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownCiphers(Arc<Mutex<BTreeMap<Vec<u8>, OpenedKey>>>);

impl KnownCiphers {
    pub(super) fn get(&self, job: &[u8]) -> Option<OpenedKey> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(job).cloned()
    }

    pub(super) fn insert(&self, job: &[u8], key: OpenedKey) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(job.into(), key);
    }
}
