//! Locks by key, for what several tasks want and one of them should fetch or make.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

/// A lock and its value, which stay as long as anybody has this.
pub(crate) type Turn<V> = Arc<tokio::sync::Mutex<V>>;

#[derive(Debug)]
pub(crate) struct Turns<K, V>(Mutex<BTreeMap<K, Weak<tokio::sync::Mutex<V>>>>);

impl<K, V> Default for Turns<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Default> Turns<K, V> {
    pub(crate) fn of(&self, key: K) -> Turn<V> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turn = Turn::default();
            all.retain(|_, turn| turn.strong_count() > 0);
            all.insert(key, Arc::downgrade(&turn));
            turn
        })
    }
}
