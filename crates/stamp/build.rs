//! Sets `RETCD_GIT_SHA` to the commit of the checkout, unless it is set already.
//!
//! Debug builds are left out, because each new commit would compile the server and all its tests again.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=RETCD_GIT_SHA");
    if env::var_os("RETCD_GIT_SHA").is_some() || env::var("PROFILE").as_deref() != Ok("release") {
        return;
    }

    // A copy of the source inside another repository must not report that repository's commit.
    if rev_parse(&["--show-prefix"]).as_deref() != Some("crates/stamp/") {
        return;
    }
    let Some(commit) = rev_parse(&["--short=8", "HEAD"]) else { return };
    println!("cargo::rustc-env=RETCD_GIT_SHA={commit}");

    let branch = rev_parse(&["--symbolic-full-name", "HEAD"]).unwrap_or_else(|| "HEAD".to_owned());
    for name in ["HEAD", "logs/HEAD", "reftable", &branch] {
        // Cargo would treat a missing file as changed in every build.
        if let Some(file) = rev_parse(&["--git-path", name]).filter(|file| Path::new(file).exists()) {
            println!("cargo::rerun-if-changed={file}");
        }
    }
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
