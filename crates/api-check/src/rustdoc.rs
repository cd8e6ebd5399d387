//! Runs rustdoc, and reads its JSON output. The crate `rustdoc-types` documents the format.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// The format that the toolchain in `rust-toolchain.toml` writes.
const FORMAT_VERSION: u64 = 61;

/// Returns a command that writes `NAME.json` into `directory`. The caller adds the edition and the dependencies.
pub fn command(name: &str, source: &Path, directory: &Path) -> Command {
    let mut command = Command::new("rustdoc");
    // JSON output is unstable. Cargo must not see this variable, because it would rebuild dependencies.
    command.env("RUSTC_BOOTSTRAP", "1");
    command.args(["-Zunstable-options", "--output-format=json", "--document-hidden-items"]);
    command.args(["--cap-lints=allow", "--crate-type=lib", "--crate-name", name]);
    command.arg(source).arg("--out-dir").arg(directory);
    command
}

/// Runs a tool of the toolchain, and returns its standard output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed:\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Identifies an item across crates.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Definition<'a> {
    pub kind: &'a str,
    /// The crate, the modules (private ones included), and the item's name.
    pub path: Vec<&'a str>,
}

/// The documentation of one crate.
pub struct Crate(Value);

impl Crate {
    pub fn read(path: &Path) -> Result<Self> {
        let json: Value = fs::read_to_string(path)?.parse().with_context(|| path.display().to_string())?;
        let version = &json["format_version"];
        ensure!(
            *version == FORMAT_VERSION,
            "rustdoc wrote format {version}, but api-check reads {FORMAT_VERSION}"
        );
        Ok(Self(json))
    }

    pub fn root(&self) -> Item<'_> {
        self.item(&self.0["root"]).expect("every crate has a root module")
    }

    /// Returns an item, unless it is private or belongs to another crate.
    pub fn item(&self, id: &Value) -> Option<Item<'_>> {
        let json = self.0["index"].get(id.to_string()).filter(|json| json["crate_id"] == 0)?;
        Some(Item { owner: self, json })
    }

    pub fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let index = self.0["index"].as_object().expect("every crate has an index");
        index.values().filter_map(|json| self.item(&json["id"]))
    }

    pub fn definition(&self, id: &Value) -> Option<Definition<'_>> {
        let summary = self.0["paths"].get(id.to_string())?;
        Some(Definition { kind: text(&summary["kind"]), path: list(&summary["path"]).map(text).collect() })
    }
}

#[derive(Clone, Copy)]
pub struct Item<'a> {
    pub owner: &'a Crate,
    json: &'a Value,
}

impl<'a> Item<'a> {
    pub fn name(self) -> &'a str {
        text(&self.json["name"])
    }

    pub fn kind(self) -> &'a str {
        variant(&self.json["inner"]).0
    }

    /// Returns the fields that are specific to the item's kind.
    pub fn details(self) -> &'a Value {
        variant(&self.json["inner"]).1
    }

    pub fn definition(self) -> Option<Definition<'a>> {
        self.owner.definition(&self.json["id"])
    }

    pub fn children(self, ids: &'a Value) -> impl Iterator<Item = Self> {
        list(ids).filter_map(move |id| self.owner.item(id))
    }

    pub fn is_hidden(self) -> bool {
        list(&self.json["attrs"]).any(|attribute| attribute["other"] == "#[doc(hidden)]")
    }

    pub fn is_exhaustive(self) -> bool {
        !list(&self.json["attrs"]).any(|attribute| attribute == "non_exhaustive")
    }
}

/// Returns the elements of an array, or none for `null`.
pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns a string, or an empty one for `null`.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the name and the content of a serialised enum variant.
pub fn variant(value: &Value) -> (&str, &Value) {
    match value.as_object().and_then(|object| object.iter().next()) {
        Some((name, content)) => (name, content),
        None => (text(value), &Value::Null),
    }
}
