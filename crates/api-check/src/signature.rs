//! Prints rustdoc's types and signatures in a notation close to Rust's, without the names of arguments.

use std::cell::RefCell;

use serde_json::Value;

use crate::names::Names;
use crate::rustdoc::{Crate, Definition, list, text, variant};

pub struct Printer<'a> {
    pub names: &'a Names<'a>,
    /// The crate whose IDs the printed values use.
    pub owner: &'a Crate,
    /// Receives each workspace item that is printed.
    pub mentioned: &'a RefCell<Vec<Definition<'a>>>,
}

impl Printer<'_> {
    /// Prints a type, or nothing for `null`.
    pub fn type_name(&self, value: &Value) -> String {
        let (kind, content) = variant(value);
        let inner = || flag(&content["is_mutable"], "mut ").to_owned() + &self.type_name(&content["type"]);

        match kind {
            "" => String::new(),
            "infer" => "_".to_owned(),
            "generic" | "primitive" => text(content).to_owned(),
            "resolved_path" => self.path(content),
            "tuple" => format!("({})", join(content, ", ", |element| self.type_name(element))),
            "slice" => format!("[{}]", self.type_name(content)),
            "array" => format!("[{}; {}]", inner(), text(&content["len"])),
            "raw_pointer" => format!("*{}", inner()),
            "borrowed_ref" => format!("&{}{}", enclose("", text(&content["lifetime"]), " "), inner()),
            "function_pointer" => self.function(content),
            "impl_trait" => format!("impl {}", self.bounds(content)),
            "dyn_trait" => {
                let traits = join(&content["traits"], " + ", |bound| self.path(&bound["trait"]));
                format!("dyn {traits}{}", enclose(" + ", text(&content["lifetime"]), ""))
            }
            "qualified_path" => format!(
                "<{} as {}>::{}{}",
                self.type_name(&content["self_type"]),
                self.path(&content["trait"]),
                text(&content["name"]),
                self.arguments(&content["args"])
            ),
            _ => panic!("unknown kind of type: {value}"),
        }
    }

    pub fn path(&self, path: &Value) -> String {
        let Some(definition) = self.owner.definition(&path["id"]) else {
            return text(&path["path"]).to_owned() + &self.arguments(&path["args"]);
        };

        let name = self.names.name(&definition);
        if self.names.item(&definition).is_some() {
            self.mentioned.borrow_mut().push(definition);
        }
        name + &self.arguments(&path["args"])
    }

    pub fn function(&self, function: &Value) -> String {
        let header = &function["header"];
        let abi = variant(&header["abi"]).0;
        let inputs = join(&function["sig"]["inputs"], ", ", |input| {
            let receiver = if input[0] == "self" { "self: " } else { "" };
            format!("{receiver}{}", self.type_name(&input[1]))
        });

        format!(
            "{}{}{}fn{}({inputs}){}",
            flag(&header["is_async"], "async "),
            flag(&header["is_unsafe"], "unsafe "),
            enclose("extern ", if abi == "Rust" { "" } else { abi }, " "),
            self.generics(&function["generics"]),
            enclose(" -> ", &self.type_name(&function["sig"]["output"]), "")
        )
    }

    /// Prints generic parameters together with their `where` clause.
    pub fn generics(&self, generics: &Value) -> String {
        let parameters = join(&generics["params"], ", ", |parameter| self.parameter(parameter));
        let predicates = join(&generics["where_predicates"], ", ", |predicate| match variant(predicate) {
            ("bound_predicate", content) => {
                format!("{}: {}", self.type_name(&content["type"]), self.bounds(&content["bounds"]))
            }
            (_, content) => content.to_string(),
        });
        enclose("<", &(parameters + &enclose(" where ", &predicates, "")), ">")
    }

    fn parameter(&self, parameter: &Value) -> String {
        let name = text(&parameter["name"]).to_owned();
        match variant(&parameter["kind"]) {
            // An `impl Trait` argument is printed among the arguments.
            ("type", content) if content["is_synthetic"] == true => String::new(),
            ("type", content) => {
                let default = enclose(" = ", &self.type_name(&content["default"]), "");
                name + &enclose(": ", &self.bounds(&content["bounds"]), "") + &default
            }
            ("const", content) => {
                let default = enclose(" = ", text(&content["default"]), "");
                format!("const {name}: {}{default}", self.type_name(&content["type"]))
            }
            (_, content) => {
                name + &enclose(": ", &join(&content["outlives"], " + ", |other| text(other).to_owned()), "")
            }
        }
    }

    pub fn bounds(&self, bounds: &Value) -> String {
        join(bounds, " + ", |bound| match variant(bound) {
            ("trait_bound", content) if content["modifier"] == "maybe" => {
                format!("?{}", self.path(&content["trait"]))
            }
            ("trait_bound", content) => self.path(&content["trait"]),
            ("use", captures) => {
                format!("use<{}>", join(captures, ", ", |name| text(variant(name).1).to_owned()))
            }
            (_, lifetime) => text(lifetime).to_owned(),
        })
    }

    fn arguments(&self, arguments: &Value) -> String {
        let (kind, content) = variant(arguments);
        if kind == "parenthesized" {
            let inputs = join(&content["inputs"], ", ", |input| self.type_name(input));
            return format!("({inputs}){}", enclose(" -> ", &self.type_name(&content["output"]), ""));
        }

        let mut printed: Vec<_> = list(&content["args"]).map(|argument| self.argument(argument)).collect();
        for constraint in list(&content["constraints"]) {
            let name = text(&constraint["name"]);
            printed.push(match variant(&constraint["binding"]) {
                ("equality", term) => format!("{name} = {}", self.argument(term)),
                (_, bounds) => format!("{name}: {}", self.bounds(bounds)),
            });
        }
        enclose("<", &printed.join(", "), ">")
    }

    fn argument(&self, argument: &Value) -> String {
        match variant(argument) {
            ("type", content) => self.type_name(content),
            ("lifetime", name) => text(name).to_owned(),
            (_, constant) => text(&constant["expr"]).to_owned(),
        }
    }
}

/// Returns `keyword` if `value` is true.
pub fn flag(value: &Value, keyword: &'static str) -> &'static str {
    if *value == true { keyword } else { "" }
}

/// Surrounds `content`, unless it is empty.
pub fn enclose(before: &str, content: &str, after: &str) -> String {
    if content.is_empty() { String::new() } else { format!("{before}{content}{after}") }
}

fn join(values: &Value, separator: &str, print: impl Fn(&Value) -> String) -> String {
    list(values).map(print).filter(|printed| !printed.is_empty()).collect::<Vec<_>>().join(separator)
}
