//! A map whose values exist only while they are in use.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError, Weak};

pub(crate) struct WeakMap<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K: Eq + Hash, V> WeakMap<K, V> {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    pub fn get_or_insert(&self, key: K, create: impl FnOnce() -> V) -> Arc<V> {
        let mut map = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = map.get(&key).and_then(Weak::upgrade) {
            return value;
        }

        // Remove unused entries before the map would grow, and leave enough space that this stays rare.
        if map.len() == map.capacity() {
            map.retain(|_, value| value.strong_count() > 0);
            let used = map.len();
            map.reserve(used);
        }

        let value = Arc::new(create());
        map.insert(key, Arc::downgrade(&value));
        value
    }
}
