//! Runs the check on small crates, with the real rustdoc.

use std::fs;
use std::process::Command;

use crate::additions::Additions;
use crate::describe;
use crate::listing::Listing;
use crate::rustdoc::{self, Crate, run};

/// Lists the API of a crate `offered`, which depends on a crate `config`.
fn listing(offered: &str, config: &str, released: &Listing) -> Listing {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("offered.rs"), offered).unwrap();
    fs::write(directory.join("config.rs"), config).unwrap();

    let arguments = ["--edition=2024", "--crate-type=lib", "--emit=metadata"];
    run(Command::new("rustc")
        .args(arguments)
        .arg(directory.join("config.rs"))
        .arg("--out-dir")
        .arg(directory))
    .unwrap();

    let crates = ["offered", "config"].map(|name| {
        let source = directory.join(name).with_extension("rs");
        let mut command = rustdoc::command(name, &source, directory);
        run(command.args(["--edition=2024", "--extern=config", "-L"]).arg(directory)).unwrap();
        Crate::read(&source.with_extension("json")).unwrap()
    });

    let listing = describe::api(&crates, &["offered"], released);
    assert_eq!(Listing::parse(&listing.to_string()).unwrap(), listing);
    listing
}

/// Checks pairs of an old and a new source. Each pair gets its own module, so that one run of rustdoc covers all.
fn breaks_of(cases: &[[&str; 2]]) -> Vec<String> {
    let [old, new] = [0, 1].map(|version| {
        let modules = cases
            .iter()
            .enumerate()
            .map(|(index, case)| format!("pub mod case{index} {{ {} }}", case[version]));
        modules.collect::<Vec<_>>().join("\n")
    });

    let released = listing(&old, "", &Listing::default());
    released.breaks_in(&listing(&new, "", &released))
}

#[test]
fn breaking_changes_fail() {
    let cases = [
        ["pub fn f() {}", ""],
        ["pub fn f() {}", "pub(crate) fn f() {}"],
        ["pub fn f() {}", "pub async fn f() {}"],
        ["pub const fn f() {}", "pub fn f() {}"],
        ["pub fn f(_: &[u8]) {}", "pub fn f(_: &mut [u8]) {}"],
        ["pub fn f(_: impl Fn(u8)) {}", "pub fn f(_: impl Fn(u16)) {}"],
        ["pub fn f<T>(_: T) {}", "pub fn f<T>(_: T) where T: Send {}"],
        ["use std::io::Error; pub fn f(_: Error) {}", "use std::fmt::Error; pub fn f(_: Error) {}"],
        ["pub fn f() {} #[doc(hidden)] pub use f as g;", "pub fn f() {}"],
        ["mod m { pub fn f() {} } pub use m::*;", "mod m {} pub use m::*;"],
        ["mod m { pub mod n { pub fn f() {} } } pub use m::n;", "pub mod n {}"],
        ["pub const C: u8 = 0;", "pub const C: u16 = 0;"],
        ["pub type A = Vec<u8>;", "pub type A = Vec<u16>;"],
        ["pub struct S; impl S { #[doc(hidden)] pub fn f() {} }", "pub struct S;"],
        ["pub struct S; mod m { impl super::S { pub fn f() {} } }", "pub struct S;"],
        [
            "pub struct S<T>(T); impl<T> S<T> { pub fn f() {} }",
            "pub struct S<T>(T); impl S<u8> { pub fn f() {} }",
        ],
        ["#[derive(Clone)] pub struct S;", "pub struct S;"],
        ["pub struct S; impl From<S> for u8 { fn from(_: S) -> u8 { 0 } }", "pub struct S;"],
        ["pub struct S(u8);", "pub struct S(std::rc::Rc<u8>);"],
        ["pub struct S;", "pub struct S {}"],
        ["pub struct S;", "#[non_exhaustive] pub struct S;"],
        ["pub struct S(pub u8);", "pub struct S(pub u8, u8);"],
        ["pub struct S { pub a: u8 }", "pub struct S { pub a: u16 }"],
        ["pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }"],
        ["pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"],
        ["pub struct S {}", "pub struct S { #[doc(hidden)] pub a: u8 }"],
        ["pub enum E { A }", "pub enum E { A, B }"],
        ["pub enum E { A }", "pub enum E { A, #[doc(hidden)] B }"],
        ["pub enum E { A }", "#[non_exhaustive] pub enum E { A }"],
        ["pub enum E { A, B }", "pub enum E { B, A }"],
        ["pub enum E { A { a: u8 } }", "pub enum E { A { a: u8, b: u8 } }"],
        ["pub trait T {}", "pub trait T { fn f(&self); }"],
        ["pub trait T {}", "pub trait T: Send {}"],
        ["pub trait T {}", "pub trait T { fn f<A>(&self) {} }"],
        ["pub trait T { fn f() {} }", "pub trait T { fn f(); }"],
        ["pub trait T {} impl T for u8 {}", "pub trait T {}"],
        ["pub trait T {} impl<A: Copy> T for A {}", "pub trait T {}"],
    ];

    let breaks = breaks_of(&cases);
    for (index, case) in cases.iter().enumerate() {
        let module = format!("offered::case{index}::");
        assert!(breaks.iter().any(|message| message.starts_with(&module)), "not detected: {case:?}");
    }
}

#[test]
fn additions_and_moves_pass() {
    let breaks = breaks_of(&[
        ["", "pub fn f() {}"],
        ["pub fn f(a: u8) {}", "pub const fn f(b: u8) {}"],
        ["pub struct S;", "#[derive(Clone)] pub struct S; impl S { pub fn f() {} }"],
        ["pub struct S { a: u8 }", "pub struct S { b: u16, pub c: u8 }"],
        ["#[non_exhaustive] pub struct S {}", "#[non_exhaustive] pub struct S { pub a: u8 }"],
        ["#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { B(u8), A }"],
        ["pub trait T { fn f(&self); }", "pub trait T { fn f(&self) {} fn g(&self) {} }"],
        [
            "mod a { pub struct S; } pub use a::S; pub fn f(_: S) {}",
            "mod b { pub struct S; } pub use b::*; pub fn f(_: b::S) {}",
        ],
        ["mod a { pub struct S; } pub fn f(_: a::S) {}", "pub struct S; pub fn f(_: S) {}"],
        [
            "pub struct Old; pub fn f(_: Old) {}",
            "pub struct New; #[doc(hidden)] pub use New as Old; pub fn f(_: New) {}",
        ],
        ["pub mod a { pub fn f() {} }", "pub mod a { pub fn f() {} pub use super::a as cycle; }"],
    ]);
    assert!(breaks.is_empty(), "{breaks:#?}");
}

#[test]
fn other_crates_are_checked_as_far_as_they_are_exposed() {
    let offered = "pub use config::f; pub fn g(_: config::Outer) {}";
    let outer = "mod private { pub struct Outer(pub crate::Inner); } pub use private::Outer;";
    let old = format!("{outer} pub fn f() {{}} pub enum Inner {{ A }} pub fn unexposed() {{}}");
    let new = format!("{outer} pub fn f(_: u8) {{}} pub enum Inner {{ A, B }}");

    let released = listing(offered, &old, &Listing::default());
    assert_eq!(
        released.breaks_in(&listing(offered, &new, &released)),
        ["config::Inner exhaustive: lost [], gained [B]", "config::f is: lost [fn()], gained [fn(u8)]"]
    );
}

#[test]
fn a_new_method_needs_approval_once_its_type_is_exposed() {
    let offered = "pub fn f(_: config::Exposed) {}";
    let old = "pub struct Exposed; pub struct Internal;";
    let new = format!(
        "{old} impl Exposed {{ pub fn new() {{}} #[doc(hidden)] pub fn hidden() {{}} }} impl Internal {{ pub fn new() {{}} }}"
    );

    let released = listing(offered, old, &Listing::default());
    let current = listing(offered, &new, &released);
    assert_eq!(Additions::parse("").unlisted(&released, &current), ["config::Exposed::new"]);
}

#[test]
fn config_may_gain_only_public_fields() {
    let offered = "pub use config;";
    let released = listing(offered, "pub struct Config {}", &Listing::default());
    let breaks = |config| released.breaks_in(&listing(offered, config, &released));

    assert!(breaks("pub struct Config { pub a: u8 }").is_empty());
    assert!(!breaks("pub struct Config { a: u8 }").is_empty());
}

#[test]
fn new_hidden_items_are_not_recorded() {
    let old = "pub struct S; #[doc(hidden)] pub fn old() {}";
    let new = format!(
        "{old} #[doc(hidden)] pub mod m {{ pub fn f() {{}} }} impl S {{ #[doc(hidden)] pub fn f() {{}} }}"
    );

    let released = listing(old, "", &Listing::default());
    assert!(released.has_item("offered::old"));
    assert_eq!(listing(&new, "", &released), released);
}

#[test]
fn a_malformed_listing_is_rejected() {
    assert!(Listing::parse("<<<<<<< HEAD").is_err());
}
