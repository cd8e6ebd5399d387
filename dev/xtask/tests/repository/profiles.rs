//! The profile `dist` inherits the overrides of `release`. If it did not undo one, a release would ship slow code.

use crate::manifest;

#[test]
fn dist_optimises_every_crate_fully() {
    let profiles = &manifest("Cargo.toml")["profile"];
    let overrides = |profile: &str| profiles[profile]["package"].as_table().expect("it is a table");
    let level = |profile, name| overrides(profile).get(name)?.get("opt-level");
    let full = &profiles["dist"]["opt-level"];

    for name in overrides("release").keys().chain(overrides("dist").keys()) {
        let effective = level("dist", name).or(level("release", name)).unwrap_or(full);
        assert_eq!(effective, full, "set `{name}.opt-level = {full}` under [profile.dist.package]");
    }
}
