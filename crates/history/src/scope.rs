//! A selection, together with what the data have shown about the keys of Kubernetes.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubeobject::{Lifecycle, Location, Roots};
use proto::mvccpb::KeyValue;

use crate::area::Area;
use crate::{Selection, Selector, escaped};

/// A description has at most this many folders, and names at most this many keys of each.
const MAX_FOLDERS: usize = 15;
const MAX_NAMED_KEYS: usize = 3;

#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub selection: Selection,
    pub roots: Roots,
    /// Whether keys that were deleted with their lease are wanted back.
    pub includes_expired: bool,
    /// Whether a search also follows the keys that may be [rivals](Self::may_be_rival) of a selected one.
    pub follows_rivals: bool,
}

impl Scope {
    pub fn new(selection: Selection) -> Self {
        Self { selection, roots: Roots::default(), includes_expired: false, follows_rivals: false }
    }

    pub fn selects(&self, key: &[u8]) -> bool {
        self.selection.0.iter().any(|selector| selector.contains_under(&self.roots, key))
    }

    /// Returns whether the key is selected, is a rival, or would be deleted with a selected Namespace or CRD.
    pub(crate) fn follows(&self, key: &[u8]) -> bool {
        let is_contained = |object: Location<'_>| {
            !object.is_event() && object.container_keys().any(|key| self.selects(key.as_bytes()))
        };
        self.selects(key) || self.roots.locate(key).is_some_and(is_contained) || self.may_be_rival(key)
    }

    /// Returns whether the key is in a folder of which only a part is selected. Its keys may be candidates of one election.
    pub fn may_be_rival(&self, key: &[u8]) -> bool {
        let shares_folder = |selector: &Selector| match selector {
            Selector::Single(single) => folder(single) == folder(key),
            Selector::Prefix(prefix) => folder(prefix) == folder(key) && prefix != folder(key),
            Selector::Key(_) | Selector::Namespace(_) => false,
        };
        self.follows_rivals && self.roots.locate(key).is_none() && self.selection.0.iter().any(shares_folder)
    }

    /// Returns whether the user has named this key with `--exact-key`, which alone allows a change to a lock.
    pub fn names(&self, key: &[u8]) -> bool {
        self.selection.0.iter().any(|selector| matches!(selector, Selector::Key(named) if named == key))
    }

    /// Returns whether the user has asked for exactly this key, in any way.
    pub fn singles_out(&self, key: &[u8]) -> bool {
        let is_key = |selector: &Selector| matches!(selector, Selector::Single(named) if named == key);
        self.names(key) || self.selection.0.iter().any(is_key)
    }

    /// Returns whether the key is that of an object of one of these built-in resources.
    pub fn is_any_of(&self, key: &[u8], resources: &[&str]) -> bool {
        self.roots.locate(key).is_some_and(|object| object.is_any_of(resources))
    }

    pub fn is_container(&self, key: &[u8]) -> bool {
        self.roots.locate(key).is_some_and(|object| object.is_container())
    }

    /// Returns `None` unless an API server has stored the value.
    pub fn object(&self, kv: &KeyValue) -> Option<Lifecycle> {
        match self.roots.locate(&kv.key) {
            Some(_) => Lifecycle::of_object(&kv.value),
            None => Lifecycle::of(&kv.key, &kv.value),
        }
    }

    pub fn is_terminating(&self, kv: &KeyValue) -> bool {
        self.object(kv).is_some_and(|object| object.is_terminating)
    }

    /// If the key is that of a Namespace or a CRD, selects it and everything that is deleted with it.
    pub fn contents(&self, key: &[u8]) -> Option<Self> {
        let object = self.roots.locate(key)?;
        let selection = if object.is_namespace() {
            Selection::new(vec![Selector::Namespace(object.name.to_owned().into())]).ok()?
        } else {
            Selection(vec![
                Selector::Single(key.to_vec().into()),
                Selector::Prefix(object.custom_resource_prefix()?.into()),
            ])
        };
        Some(Self { selection, ..self.clone() })
    }

    /// Names the namespace of an object, or the top folder of another key.
    pub fn namespace_or_prefix(&self, key: &[u8]) -> String {
        match (Area::of_object(self, key), top_folder(key)) {
            (Area::Namespace { name, .. }, _) => format!("namespace {}", escaped(name)),
            (Area::Cluster { .. }, _) => "cluster-scoped".to_owned(),
            (Area::Keys, []) => "no prefix".to_owned(),
            (Area::Keys, folder) => format!("prefix {}", escaped(folder)),
        }
    }

    /// Returns a line for each resource, or for each top folder of other keys, with a count and the first names.
    pub fn describe<'k>(&self, keys: impl IntoIterator<Item = &'k Bytes>) -> Vec<String> {
        let mut kinds = BTreeMap::<_, Vec<_>>::new();
        for key in keys {
            let folder_len = match self.roots.locate(key) {
                Some(object) => {
                    key.len() - object.name.len() - object.namespace.map_or(0, |name| name.len() + 1)
                }
                None => top_folder(key).len(),
            };
            let (folder, name) = key.split_at(folder_len);
            kinds.entry(folder).or_default().push(name);
        }

        let rest: usize = kinds.values().skip(MAX_FOLDERS).map(Vec::len).sum();
        let lines = kinds.into_iter().take(MAX_FOLDERS).map(|(folder, names)| {
            let folder = if folder.is_empty() { "no folder".to_owned() } else { escaped(folder) };
            let first = Vec::from_iter(names.iter().take(MAX_NAMED_KEYS).map(escaped)).join(", ");
            let more = if names.len() > MAX_NAMED_KEYS { ", ..." } else { "" };
            format!("{} in {folder}: {first}{more}", names.len())
        });
        lines.chain((rest > 0).then(|| format!("{rest} in other folders, which --keys lists"))).collect()
    }
}

/// Returns the key up to its last slash.
pub fn folder(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}

fn top_folder(key: &[u8]) -> &[u8] {
    &key[..key.iter().skip(1).position(|byte| *byte == b'/').map_or(0, |slash| slash + 2)]
}

/// Like [`Scope::contents`], for the default key roots.
pub fn container(key: &[u8]) -> Option<Selection> {
    Some(Scope::default().contents(key)?.selection)
}
