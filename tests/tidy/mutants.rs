//! Mutants stay out of releases: only the simulator may enable the feature and select one.

use crate::source::{code_only, files, rust_files};

/// Manifests that may define the feature: those of the crates with mutants, and the simulator's.
const DEFINE_IT: &[&str] = &[
    "server/core/Cargo.toml",
    "server/member/Cargo.toml",
    "server/storage/Cargo.toml",
    "tests/sim/Cargo.toml",
];

#[test]
fn only_the_simulator_enables_mutants() {
    let mut wrong = Vec::new();
    for file in files().iter().filter(|file| file.path.ends_with("Cargo.toml")) {
        let may_define = DEFINE_IT.contains(&file.path.as_str());
        wrong.extend(enabled(&file.text, may_define).map(|line| format!("{}: {line}", file.path)));
    }
    assert!(wrong.is_empty(), "these lines could bring mutants into a release: {wrong:#?}");
}

#[test]
fn only_the_simulator_selects_one() {
    let selects = |text: &str| code_only(text).contains("mutants::select");
    let wrong: Vec<String> = rust_files()
        .into_iter()
        .filter(|file| !file.path.starts_with("tests/sim/") && selects(&file.text))
        .map(|file| file.path)
        .collect();
    assert!(wrong.is_empty(), "only the simulator selects a mutant: {wrong:#?}");
}

#[test]
fn each_mutant_is_in_the_code() {
    let (list, product): (Vec<_>, Vec<_>) = rust_files()
        .into_iter()
        .filter(|file| file.path.starts_with("server/"))
        .partition(|file| file.path == "server/core/src/mutants.rs");
    let names = list.iter().flat_map(|file| file.text.lines()).filter_map(|line| {
        let (name, text) = line.trim().split_once(" = \"")?;
        text.ends_with("\",").then_some(name)
    });
    let names: Vec<&str> = names.collect();
    assert!(names.len() >= 25, "the mutants were not found: {names:?}");
    let is_used = |name: &str| {
        let condition = format!("active(Mutant::{name})");
        product.iter().any(|file| file.text.contains(&condition))
    };
    let gone: Vec<_> = names.into_iter().filter(|name| !is_used(name)).collect();
    assert!(gone.is_empty(), "these mutants are not in the code: {gone:?}");
}

/// The lines of a manifest that enable the feature. Where `may_define` is set, a line may define it or enable it for
/// tests. It is never a default feature, nor a feature of a normal dependency.
fn enabled(manifest: &str, may_define: bool) -> impl Iterator<Item = &str> {
    let mut section = "";
    manifest.lines().filter(move |line| {
        if line.starts_with('[') {
            section = line;
        }
        let names_it = line.contains("mutants") && !line.starts_with('#');
        let defines = section == "[features]" && line.starts_with("mutants = [");
        names_it
            && !(may_define && (defines || ["[dev-dependencies]", "[[test]]"].contains(&section)))
    })
}

#[test]
fn manifests_are_searched() {
    let found = |manifest, may_define| enabled(manifest, may_define).count();
    let defines = "[features]\n# mutants\nmutants = [\"kvd-core/mutants\"]\n";
    assert_eq!((found(defines, true), found(defines, false)), (0, 1));
    let enables = "[features]\ndefault = [\"mutants\"]\ntesting = [\"kvd/mutants\"]\n";
    assert_eq!(found(enables, true), 2);
    let depends = "[dependencies]\nkvd = { workspace = true, features = [\"mutants\"] }\n";
    assert_eq!((found(depends, true), found(depends, false)), (1, 1));
    let for_tests = depends.replace("[dep", "[dev-dep");
    assert_eq!((found(&for_tests, true), found(&for_tests, false)), (0, 1));
}
