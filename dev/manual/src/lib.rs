//! Generates the manual pages, shell completions and reference pages of `etcd`, `etcdctl` and `etcdutl`.
//!
//! They are generated from the tables that the binaries use to parse their command lines, so a new flag appears in all
//! of them automatically. Text that is not in the tables (files, exit codes, examples) is written here.
//!
//! - [`server`]: the manual page and completions of `etcd`, from `config::table`.
//! - [`tools`]: the manual pages of `etcdctl` and `etcdutl`, from their command tables. Their completion scripts query
//!   the binary itself; see `cli::complete`.
//! - [`roff`]: the manual page format.
//! - [`mod@reference`]: the Markdown pages in `docs/reference/`.
//!
//! The paths of manual pages and completions follow the layout of a Debian package.

#![forbid(unsafe_code)]

pub mod reference;
pub mod roff;
pub mod server;
pub mod tools;
mod upstream;

/// A generated file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The path, relative to the output directory.
    pub path: String,
    /// The content of the file.
    pub text: String,
}

impl File {
    fn new(path: impl Into<String>, text: String) -> Self {
        Self { path: path.into(), text }
    }
}

/// Returns all manual pages and completion scripts.
pub fn files() -> Vec<File> {
    let mut files = vec![
        File::new("usr/share/man/man1/etcd.1", server::page()),
        File::new("usr/share/man/man1/etcdctl.1", tools::etcdctl_page()),
        File::new("usr/share/man/man1/etcdutl.1", tools::etcdutl_page()),
    ];
    for (shell, path) in [
        ("bash", "usr/share/bash-completion/completions/NAME"),
        ("zsh", "usr/share/zsh/vendor-completions/_NAME"),
        ("fish", "usr/share/fish/vendor_completions.d/NAME.fish"),
    ] {
        for program in ["etcd", "etcdctl", "etcdutl"] {
            let script = match program {
                "etcd" => server::completion(shell),
                tool => cli::complete::script(tool, shell),
            };
            files.push(File::new(
                path.replace("NAME", program),
                script.expect("each listed shell has a completion script"),
            ));
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_program_has_a_page_and_three_completions() {
        let files = files();
        assert_eq!(files.len(), 12);
        for file in files {
            assert!(!file.path.contains("NAME") && file.text.ends_with('\n'), "{}", file.path);
        }
    }

    #[test]
    fn pages_contain_only_known_roff_requests() {
        let requests = [".TH", ".SH", ".SS", ".TP", ".PP", ".B ", ".I ", ".nf", ".fi", ".RS", ".RE", ".br"];
        for file in files().iter().filter(|file| file.path.contains("/man1/")) {
            for line in file.text.lines().filter(|line| line.starts_with(['.', '\''])) {
                assert!(requests.iter().any(|request| line.starts_with(request)), "{}: {line}", file.path);
            }
        }
    }
}
