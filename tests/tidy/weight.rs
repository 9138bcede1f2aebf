//! Limits what makes builds and tests slow. Raising a limit is a commit of its own, whose message gives the reason.

use std::process::Command;

use crate::source::{File, root, rust_files, without_unit_tests};

/// Packages in `Cargo.lock`.
const PACKAGES_MAX: usize = 509;

/// The test programs of `cargo test --workspace`, and the `[[test]]` targets of the later tiers.
const TEST_PROGRAMS_MAX: usize = 29;

/// Lines of Rust in the product, with comments, but without tests and generated code.
const PRODUCT_LINES_MAX: usize = 143_900;

#[track_caller]
fn assert_within(what: &str, count: usize, limit: usize) {
    let advice = "remove as much as you add, or raise it in a commit of its own, with the reason";
    assert!(count <= limit, "{count} {what} exceed the limit of {limit} in {}: {advice}", file!());
    assert!(count * 100 >= limit * 95, "only {count} {what} are left: lower the limit of {limit}");
}

#[test]
fn packages_do_not_multiply() {
    let count = include_str!("../../Cargo.lock").matches("\n[[package]]\n").count();
    assert_within("packages", count, PACKAGES_MAX);
}

#[test]
fn test_programs_do_not_multiply() {
    // Cargo also finds targets that no manifest names.
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]).current_dir(root());
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata = String::from_utf8(output.stdout).unwrap();
    let is_test =
        |target: &&str| target.contains(r#""kind":["test"]"#) || target.contains(r#""test":true"#);
    assert_within("test programs", metadata.split('{').filter(is_test).count(), TEST_PROGRAMS_MAX);
}

#[test]
fn the_product_does_not_grow_unnoticed() {
    let is_product = |file: &File| {
        !file
            .path
            .split('/')
            .any(|part| ["benches", "examples", "tests", "tests.rs"].contains(&part))
    };
    let product = rust_files().into_iter().filter(is_product);
    let count = product.map(|file| without_unit_tests(&file).lines().count()).sum();
    assert_within("lines of the product", count, PRODUCT_LINES_MAX);
}
