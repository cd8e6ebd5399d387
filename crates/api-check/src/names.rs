//! Finds the public paths of every workspace item, and chooses the one that names it in the listing.
//!
//! An item keeps its released name as long as that path leads to it. It can therefore move, or be renamed with an alias,
//! without changing the signatures that mention it.

use std::collections::BTreeMap;

use crate::listing::Listing;
use crate::rustdoc::{Crate, Definition, Item, text};

#[derive(Clone)]
struct PublicPath {
    text: String,
    is_hidden: bool,
}

pub struct Names<'a> {
    released: &'a Listing,
    items: BTreeMap<Definition<'a>, Item<'a>>,
    paths: BTreeMap<Definition<'a>, Vec<PublicPath>>,
}

impl<'a> Names<'a> {
    pub fn new(crates: &'a [Crate], released: &'a Listing) -> Self {
        let items = crates.iter().flat_map(Crate::items).filter_map(|item| Some((item.definition()?, item)));
        let mut names = Self { released, items: items.collect(), paths: BTreeMap::new() };

        for root in crates.iter().map(Crate::root) {
            let path = PublicPath { text: root.name().to_owned(), is_hidden: false };
            names.visit_module(root, &path, &[]);
        }
        names
    }

    /// Records the paths of everything that a module exports. `ancestors` ends a cycle of re-exports.
    fn visit_module(&mut self, module: Item<'a>, path: &PublicPath, ancestors: &[Item<'a>]) {
        if ancestors.iter().any(|ancestor| std::ptr::eq(ancestor.details(), module.details())) {
            return;
        }
        let ancestors = [ancestors, &[module]].concat();

        // A glob can also import the variants of an enum.
        let field = if module.kind() == "enum" { "variants" } else { "items" };
        for child in module.children(&module.details()[field]) {
            let details = child.details();
            let (name, definition) = match child.kind() {
                "use" => (text(&details["name"]), child.owner.definition(&details["id"])),
                _ => (child.name(), child.definition()),
            };
            let target = definition.as_ref().and_then(|definition| self.item(definition));
            let is_hidden = path.is_hidden || child.is_hidden() || target.is_some_and(Item::is_hidden);

            // A private module has no definition, but can be found by its ID.
            let target = target.or_else(|| child.owner.item(&details["id"]));
            if details["is_glob"] == true {
                if let Some(target) = target {
                    self.visit_module(target, &PublicPath { text: path.text.clone(), is_hidden }, &ancestors);
                }
                continue;
            }

            let child_path = PublicPath { text: format!("{}::{name}", path.text), is_hidden };
            if let Some(target) = target.filter(|target| target.kind() == "module") {
                self.visit_module(target, &child_path, &ancestors);
            } else if let Some(definition) = definition
                && (!is_hidden || self.released.offers_hidden(&child_path.text))
            {
                self.paths.entry(definition).or_default().push(child_path);
            }
        }
    }

    /// Returns an item, if the workspace defines it.
    pub fn item(&self, definition: &Definition<'a>) -> Option<Item<'a>> {
        self.items.get(definition).copied()
    }

    pub fn paths(&self, definition: &Definition<'a>) -> Vec<&str> {
        self.paths.get(definition).into_iter().flatten().map(|path| path.text.as_str()).collect()
    }

    pub fn exported_by(&self, crates: &[&str]) -> Vec<Definition<'a>> {
        let is_exported = |path: &PublicPath| crates.contains(&crate_of(&path.text));
        let exported = self.paths.iter().filter(|(_, paths)| paths.iter().any(is_exported));
        exported.map(|(definition, _)| definition.clone()).collect()
    }

    pub fn name(&self, definition: &Definition<'a>) -> String {
        if self.item(definition).is_none() {
            return foreign_name(&definition.path);
        }

        let owner = definition.path[0];
        let mut paths = self.paths.get(definition).cloned().unwrap_or_default();
        paths.sort_by_key(|path| {
            (path.is_hidden, crate_of(&path.text) != owner, path.text.len(), path.text.clone())
        });

        // A signature can mention a type that has no public path.
        let unexported = format!("{owner}::_::{}", definition.path[definition.path.len() - 1]);
        let candidates: Vec<_> = paths.into_iter().map(|path| path.text).chain([unexported]).collect();
        candidates.iter().find(|name| self.released.has_item(name)).unwrap_or(&candidates[0]).clone()
    }
}

pub fn crate_of(path: &str) -> &str {
    path.split_once("::").map_or(path, |(name, _)| name)
}

/// Names an item outside the workspace. Inner modules are omitted, because a compatible update may change them.
fn foreign_name(path: &[&str]) -> String {
    match path {
        ["core" | "alloc" | "std", module, .., name] => format!("{module}::{name}"),
        [owner, .., name] => format!("{owner}::{name}"),
        _ => path.concat(),
    }
}
