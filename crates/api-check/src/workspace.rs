//! Documents workspace crates against the libraries of an existing build.
//!
//! `cargo doc` would first type-check every dependency again, which takes minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::rustdoc::{self, Crate, list, run, text};

/// Documents `roots` and the workspace crates that they depend on. `build_messages` is the output of
/// `cargo build --message-format=json`.
pub fn document(build_messages: &str, roots: &[&str]) -> Result<Vec<Crate>> {
    let build = Build::read(build_messages)?;
    let packages = build.with_dependencies(roots)?;

    let next = AtomicUsize::new(0);
    let work = || -> Result<Vec<Crate>> {
        let mut crates = Vec::new();
        while let Some(id) = packages.get(next.fetch_add(1, Ordering::Relaxed)) {
            crates.push(build.document(id)?);
        }
        Ok(crates)
    };

    thread::scope(|scope| {
        let workers: Vec<_> =
            (0..thread::available_parallelism()?.get()).map(|_| scope.spawn(work)).collect();
        let mut crates = Vec::new();
        for worker in workers {
            crates.extend(worker.join().expect("a worker panicked")?);
        }
        Ok(crates)
    })
}

struct Build {
    /// The output of `cargo metadata`.
    metadata: Value,
    /// The build message of each library, by package ID.
    libraries: BTreeMap<String, Value>,
    /// Cargo builds each copy of a library in a directory of its own.
    directories: BTreeSet<PathBuf>,
}

impl Build {
    fn read(messages: &str) -> Result<Self> {
        let mut libraries = BTreeMap::new();
        let mut directories = BTreeSet::new();
        for line in messages.lines() {
            let message: Value = line.parse().context("cannot parse Cargo's build messages")?;
            let is_library = message["reason"] == "compiler-artifact"
                && message["profile"]["test"] == false
                && list(&message["target"]["crate_types"]).all(|kind| kind != "bin");
            if !is_library {
                continue;
            }

            directories
                .extend(list(&message["filenames"]).map(|file| Path::new(text(file)).with_file_name("")));

            // A library that a build script uses is built twice. The copy for the build script is not optimised.
            let id = text(&message["package_id"]).to_owned();
            if message["profile"]["opt_level"] != "0" || !libraries.contains_key(&id) {
                libraries.insert(id, message);
            }
        }

        let host = run(Command::new("rustc").arg("--print=host-tuple"))?;
        let metadata = run(Command::new("cargo").args([
            "metadata",
            "--format-version=1",
            "--filter-platform",
            host.trim(),
        ]))?;
        Ok(Self { metadata: metadata.parse()?, libraries, directories })
    }

    fn members(&self) -> impl Iterator<Item = &Value> {
        list(&self.metadata["packages"]).filter(|package| package["source"].is_null())
    }

    fn member(&self, id: &str) -> Option<&Value> {
        self.members().find(|package| package["id"] == id)
    }

    /// Returns the dependencies of a package, except those of its tests and its build script.
    fn dependencies(&self, id: &str) -> impl Iterator<Item = &Value> {
        list(&self.metadata["resolve"]["nodes"])
            .filter(move |node| node["id"] == id)
            .flat_map(|node| list(&node["deps"]))
            .filter(|dependency| list(&dependency["dep_kinds"]).any(|usage| usage["kind"].is_null()))
    }

    /// Returns the package IDs of `roots` and of the workspace crates that they depend on.
    fn with_dependencies(&self, roots: &[&str]) -> Result<Vec<&str>> {
        let mut waiting = Vec::new();
        for root in roots {
            let package = self.members().find(|package| package["name"] == *root);
            waiting.push(text(&package.with_context(|| format!("the crate {root} was removed"))?["id"]));
        }

        let mut found = BTreeSet::new();
        while let Some(id) = waiting.pop() {
            if self.member(id).is_some() && found.insert(id) {
                waiting.extend(self.dependencies(id).map(|dependency| text(&dependency["pkg"])));
            }
        }
        Ok(found.into_iter().collect())
    }

    /// Returns the `.rmeta` file of a library, or the shared object of a procedural macro.
    fn library_file(&self, id: &str) -> Result<PathBuf> {
        let library = self.libraries.get(id).with_context(|| format!("{id} was not built"))?;
        let files = &library["filenames"];
        let metadata = list(files).find(|file| text(file).ends_with(".rmeta"));
        Ok(text(metadata.unwrap_or(&files[0])).into())
    }

    /// Documents a crate, unless that was done since it was last compiled.
    fn document(&self, id: &str) -> Result<Crate> {
        let library_file = self.library_file(id)?;
        let directory = library_file.with_extension("api");
        let output = directory.join(text(&self.libraries[id]["target"]["name"])).with_extension("json");

        // An incremental build may leave the `.rmeta` file untouched, but always writes the `.rlib` file.
        let compiled = fs::metadata(library_file.with_extension("rlib"))?.modified()?;
        let documented = fs::metadata(&output).and_then(|file| file.modified());
        if documented.is_ok_and(|documented| documented > compiled)
            && let Ok(cached) = Crate::read(&output)
        {
            return Ok(cached);
        }

        run(&mut self.rustdoc_command(id, &directory)?)?;
        Crate::read(&output)
    }

    fn rustdoc_command(&self, id: &str, directory: &Path) -> Result<Command> {
        let package = self.member(id).context("only workspace crates are documented")?;
        let library = &self.libraries[id];
        let target = &library["target"];

        let mut command =
            rustdoc::command(text(&target["name"]), text(&target["src_path"]).as_ref(), directory);
        command.args(["--edition", text(&target["edition"])]);
        command.env("CARGO_PKG_VERSION", text(&package["version"]));
        command.env("CARGO_PKG_RUST_VERSION", text(&package["rust_version"]));
        command.env("CARGO_MANIFEST_DIR", Path::new(text(&package["manifest_path"])).with_file_name(""));
        command.args(list(&library["features"]).map(|feature| format!("--cfg=feature={feature}")));

        command
            .args(self.directories.iter().map(|directory| format!("-Ldependency={}", directory.display())));
        for dependency in self.dependencies(id) {
            let file = self.library_file(text(&dependency["pkg"]))?;
            command.arg(format!("--extern={}={}", text(&dependency["name"]), file.display()));
        }
        Ok(command)
    }
}
