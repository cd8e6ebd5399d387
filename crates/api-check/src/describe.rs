//! Lists the properties of each API item that a program can depend on.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::Value;

use crate::listing::{EXHAUSTIVE, LITERAL, Listing, PATHS, REQUIRES};
use crate::names::Names;
use crate::rustdoc::{Crate, Item, list, text, variant};
use crate::signature::{Printer, enclose, flag};

/// Traits that rustdoc reports, but that a program on stable Rust cannot name.
const UNSTABLE_TRAITS: [&str; 4] =
    ["marker::Freeze", "marker::UnsafeUnpin", "marker::StructuralPartialEq", "clone::TrivialClone"];

/// Lists the items that the `offered` crates export, and the workspace items that these mention.
pub fn api(crates: &[Crate], offered: &[&str], released: &Listing) -> Listing {
    let names = Names::new(crates, released);
    let waiting = RefCell::new(names.exported_by(offered));
    let next = || waiting.borrow_mut().pop();
    let mut seen = BTreeSet::new();
    let mut listing = Listing::default();

    while let Some(definition) = next() {
        if !seen.insert(definition.clone()) {
            continue;
        }

        let name = names.name(&definition);
        listing.add(&name, PATHS, names.paths(&definition));
        if let Some(item) = names.item(&definition) {
            let printer = Printer { names: &names, owner: item.owner, mentioned: &waiting };
            Describer { printer, released, listing: &mut listing }.item(&name, item);
        }
    }
    listing
}

struct Describer<'a, 'b> {
    printer: Printer<'a>,
    released: &'b Listing,
    listing: &'b mut Listing,
}

impl Describer<'_, '_> {
    fn item(&mut self, name: &str, item: Item<'_>) {
        let details = item.details();
        self.listing.add(name, "is", [self.declaration(item)]);

        match item.kind() {
            "struct" | "variant" => self.fields(name, item),
            "union" => self.members(name, item, &details["fields"]),
            "enum" => self.variants(name, item),
            "trait" => self.trait_items(name, item),
            "function" => self.listing.add(name, "is", [flag(&details["header"]["is_const"], "const")]),
            _ => {}
        }

        for block in item.children(&details["impls"]).chain(item.children(&details["implementations"])) {
            self.implementation(name, block);
        }
    }

    fn declaration(&self, item: Item<'_>) -> String {
        let details = item.details();
        match item.kind() {
            "function" => self.printer.function(details),
            "struct_field" => format!("field {}", self.printer.type_name(details)),
            kind => format!(
                "{}{}{kind}{}{}{}",
                flag(&details["is_unsafe"], "unsafe "),
                flag(&details["is_mutable"], "mut "),
                self.printer.generics(&details["generics"]),
                enclose(": ", &self.printer.bounds(&details["bounds"]), ""),
                enclose(" ", &self.printer.type_name(&details["type"]), "")
            ),
        }
    }

    fn members(&mut self, name: &str, parent: Item<'_>, ids: &Value) {
        for member in parent.children(ids) {
            let name = format!("{name}::{}", member.name());
            if (member.is_hidden() || parent.is_hidden()) && !self.released.offers_hidden(&name) {
                continue;
            }

            self.item(&name, member);
            if parent.kind() == "impl" && self.is_generic(parent) {
                self.listing.add(&name, "in", [self.implementor(parent)]);
            }
        }
    }

    fn fields(&mut self, name: &str, item: Item<'_>) {
        let (shape, content) = variant(&item.details()["kind"]);
        let ids = if shape == "tuple" { content } else { &content["fields"] };
        self.members(name, item, ids);

        let has_private_field = content["has_stripped_fields"] == true || list(ids).any(Value::is_null);
        if item.is_exhaustive() && !has_private_field {
            self.listing.add(name, "is", [shape]);
            if !content.is_null() {
                self.listing.add(name, LITERAL, item.children(ids).map(Item::name));
            }
        }
    }

    fn variants(&mut self, name: &str, item: Item<'_>) {
        let ids = &item.details()["variants"];
        self.members(name, item, ids);
        if !item.is_exhaustive() {
            return;
        }
        self.listing.add(name, EXHAUSTIVE, item.children(ids).map(Item::name));

        // An enum without fields can be cast to an integer.
        if item.children(ids).all(|variant| variant.details()["kind"] == "plain") {
            let mut value: i128 = -1;
            for variant in item.children(ids) {
                value = text(&variant.details()["discriminant"]["value"]).parse().unwrap_or(value + 1);
                self.listing.add(name, "values", [format!("{} = {value}", variant.name())]);
            }
        }
    }

    fn trait_items(&mut self, name: &str, item: Item<'_>) {
        let details = item.details();
        self.members(name, item, &details["items"]);
        self.listing.add(name, "is", [flag(&details["is_dyn_compatible"], "dyn compatible")]);

        let required = item.children(&details["items"]).filter(|member| match member.kind() {
            "function" => member.details()["has_body"] == false,
            "assoc_const" => member.details()["value"].is_null(),
            _ => true,
        });
        self.listing.add(name, REQUIRES, required.map(Item::name));
    }

    fn implementation(&mut self, name: &str, block: Item<'_>) {
        let details = block.details();
        if details["trait"].is_null() {
            return self.members(name, block, &details["items"]);
        }
        // The instances of a blanket implementation follow from the type's other implementations.
        if details["is_negative"] == true || !details["blanket_impl"].is_null() {
            return;
        }

        let mut printed = self.printer.path(&details["trait"]);
        if UNSTABLE_TRAITS.contains(&printed.as_str()) {
            return;
        }

        let implementor = self.implementor(block);
        if implementor != name {
            printed += &format!(" for {implementor}");
        }
        for member in block.children(&details["items"]).filter(|member| member.kind() == "assoc_type") {
            let value = self.printer.type_name(&member.details()["type"]);
            self.listing.add(name, "impls", [format!("{printed} {{ {} = {value} }}", member.name())]);
        }
        self.listing.add(name, "impls", [printed]);
    }

    fn is_generic(&self, block: Item<'_>) -> bool {
        self.implementor(block).contains('<')
    }

    /// Prints the type of an `impl` block, with the block's generic parameters.
    fn implementor(&self, block: Item<'_>) -> String {
        let generics = self.printer.generics(&block.details()["generics"]);
        enclose("", &generics, " ") + &self.printer.type_name(&block.details()["for"])
    }
}
