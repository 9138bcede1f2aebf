//! Checks that the top-level modules of each crate form layers: none imports itself through others.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{File, production_code, rust_files, words};

/// For each top-level module, the modules that it imports, each with a file that does.
type Imports = BTreeMap<String, BTreeMap<String, String>>;

#[test]
fn no_crate_has_a_circle_of_imports() {
    let mut crates: BTreeMap<String, Vec<File>> = BTreeMap::new();
    for file in rust_files() {
        let Some((name, path)) = file.path.split_once("/src/") else { continue };
        let inside = File { path: path.to_owned(), text: file.text };
        crates.entry(name.to_owned()).or_default().push(inside);
    }
    assert!(crates.len() > 10, "the crates were not found");
    let found = crates.iter().filter_map(|(name, files)| Some((name, circle(&imports(files))?)));
    let found: Vec<_> = found.collect();
    assert!(found.is_empty(), "move a shared type down, or its caller up: {found:#?}");
}

/// The imports of a crate's code, without its unit tests.
fn imports(files: &[File]) -> Imports {
    let is_root = |file: &&File| ["lib.rs", "main.rs"].contains(&file.path.as_str());
    let modules = files.iter().filter(|file| !is_root(file)).map(|file| module_path(file)[0]);
    let mut owners: BTreeMap<&str, &str> = modules.map(|module| (module, module)).collect();
    // A name that the root imports belongs to the module that it comes from.
    let roots: Vec<String> = files.iter().filter(is_root).map(production_code).collect();
    for item in roots.iter().flat_map(|root| root.split("use ").skip(1)) {
        let item = item.split(';').next().unwrap_or_default();
        let mut names = words(item).filter(|name| !["crate", "self"].contains(name));
        let Some(owner) = names.next().and_then(|first| owners.get(first).copied()) else {
            continue;
        };
        for name in names {
            owners.entry(name).or_insert(owner);
        }
    }

    let mut imports = Imports::new();
    for file in files.iter().filter(|file| !is_root(file) && !file.path.contains("tests")) {
        let (path, code) = (module_path(file), production_code(file));
        for root in ["crate::".to_owned(), "super::".repeat(path.len())] {
            let named = code.split(&root).skip(1).flat_map(first_segments);
            for owner in
                named.filter_map(|name| owners.get(name)).filter(|owner| **owner != path[0])
            {
                let imported = imports.entry(path[0].to_owned()).or_default();
                imported.insert((*owner).to_owned(), file.path.clone());
            }
        }
    }
    imports
}

fn module_path(file: &File) -> Vec<&str> {
    file.path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// The first segment of the path that starts here, or of each path in the braces that start here.
fn first_segments(path: &str) -> Vec<&str> {
    if !path.starts_with('{') {
        return words(path).take(1).collect();
    }
    let mut segments = Vec::new();
    let mut depth = 0;
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        let rest = path[at + c.len_utf8()..].trim_start();
        match (depth, c) {
            (0, _) => break,
            (1, '{' | ',') if !rest.starts_with('}') => segments.extend(words(rest).next()),
            _ => {}
        }
    }
    segments
}

/// The imports that remain when modules that import nothing, or that nothing imports, are removed again and again.
fn circle(imports: &Imports) -> Option<Imports> {
    let mut rest = imports.clone();
    loop {
        let imported: BTreeSet<&String> = rest.values().flat_map(BTreeMap::keys).collect();
        let mut inner = rest.clone();
        for targets in inner.values_mut() {
            targets.retain(|target, _| rest.contains_key(target));
        }
        inner.retain(|module, targets| imported.contains(module) && !targets.is_empty());
        if inner == rest {
            return (!rest.is_empty()).then_some(rest);
        }
        rest = inner;
    }
}

#[test]
fn circles_are_found_through_braces_parents_and_the_root() {
    let circle_with = |last: &str| {
        let files = [
            ("lib.rs", "pub use self::a::{Thing, other};"),
            ("a.rs", "use crate::{b::{x, d}, e};"),
            ("b/inner.rs", "fn f() { super::super::c::g() }"),
            ("c/mod.rs", last),
            ("d.rs", "use super::a;"),
            ("e.rs", ""),
        ];
        let files = files.map(|(path, text)| File { path: path.into(), text: text.into() });
        circle(&imports(&files)).map(|circle| circle.into_keys().collect::<Vec<_>>().join(" "))
    };
    assert_eq!(circle_with("use crate::Thing;").as_deref(), Some("a b c"));
    assert_eq!(circle_with("use super::d;").as_deref(), Some("a b c d"));
    assert_eq!(circle_with("use crate::e; // crate::a\nmod tests { use crate::a; }"), None);
}
