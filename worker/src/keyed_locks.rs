//! Per-key locks, for resources that several tasks need and only one should download or build.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

/// A lock and its value, which exist as long as any reference to them does.
pub(crate) type KeyedLock<V> = Arc<tokio::sync::Mutex<V>>;

#[derive(Debug)]
pub(crate) struct KeyedLocks<K, V>(Mutex<BTreeMap<K, Weak<tokio::sync::Mutex<V>>>>);

impl<K, V> Default for KeyedLocks<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Default> KeyedLocks<K, V> {
    pub(crate) fn get(&self, key: K) -> KeyedLock<V> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let entry = KeyedLock::default();
            all.retain(|_, entry| entry.strong_count() > 0);
            all.insert(key, Arc::downgrade(&entry));
            entry
        })
    }
}
