//! Checks what each crate depends on, and where code names certain libraries and messages.

use crate::source::{File, code_only, files, production_code, rust_files, words};

/// All dependencies of the crates that must stay free of async code and of the network.
const ALL_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("server/config", &["kvd-tls", "serde-saphyr", "serde_json", "strsim", "thiserror"]),
    (
        "server/core",
        &[
            "bytes",
            "crc32c",
            "parking_lot",
            "rpds",
            "sha1",
            "thin-vec",
            "thiserror",
            "xxhash-rust",
            "zstd-safe",
        ],
    ),
    (
        "server/storage",
        &[
            "bytes",
            "crc32c",
            "crc32fast",
            "kvd-core",
            "kvd-syncshim",
            "parking_lot",
            "rand",
            "rustix",
            "sha1",
            "sled",
            "thiserror",
            "tracing",
        ],
    ),
    ("server/storage/syncshim", &[]),
    ("server/allocator", &["mimalloc"]),
    ("tests/tidy", &[]),
];

/// The crates of kvd that each crate may depend on: those in lower layers. Tests and benchmarks may use all.
const KVDS_CRATES: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("server/etcd-files", &["kvd-core", "kvd-proto"]),
    ("server/telemetry", &["kvd-config", "kvd-core", "kvd-storage"]),
    ("server/net", &["kvd-config", "kvd-telemetry", "kvd-tls"]),
    (
        "server/member",
        &[
            "kvd-config",
            "kvd-core",
            "kvd-etcd-files",
            "kvd-net",
            "kvd-proto",
            "kvd-storage",
            "kvd-telemetry",
            "kvd-tls",
        ],
    ),
    ("server/cluster", &[]),
    ("server/inspect", &["kvd-core", "kvd-proto"]),
    ("server/console", &["kvd-inspect", "kvd-proto"]),
    (
        "server/tools",
        &[
            "kvd-client",
            "kvd-cluster",
            "kvd-config",
            "kvd-net",
            "kvd-proto",
            "kvd-telemetry",
            "kvd-tls",
        ],
    ),
    (
        "server/bin",
        &["kvd", "kvd-allocator", "kvd-config", "kvd-net", "kvd-telemetry", "kvd-tools"],
    ),
    (
        "server",
        &[
            "kvd-allocator",
            "kvd-backup",
            "kvd-config",
            "kvd-console",
            "kvd-core",
            "kvd-etcd-files",
            "kvd-inspect",
            "kvd-member",
            "kvd-net",
            "kvd-proto",
            "kvd-storage",
            "kvd-telemetry",
            "kvd-tls",
        ],
    ),
    ("server/backup", &["kvd-config", "kvd-core", "kvd-etcd-files", "kvd-inspect", "kvd-storage"]),
    ("client", &["kvd-proto", "kvd-tls"]),
    ("client/tls", &[]),
    (
        "cli",
        &[
            "kvd-backup",
            "kvd-client",
            "kvd-config",
            "kvd-console",
            "kvd-core",
            "kvd-etcd-files",
            "kvd-inspect",
            "kvd-proto",
            "kvd-tls",
        ],
    ),
];

/// Crates that only one folder may name in code.
const NAMED_ONLY_IN: &[(&str, &str)] = &[
    ("openraft", "server/member/src/raft/"),
    ("sled", "server/storage/"),
    ("opentelemetry", "server/telemetry/src/traces/"),
];

/// The modules of etcd's messages, and where the server may name them. The console and `kvd demo` may,
/// because they are clients.
const ETCDS_MESSAGES: &[&str] = &["etcdserverpb", "mvccpb", "v3electionpb", "v3lockpb"];
const MESSAGES_SEEN_BY: &[&str] = &[
    "server/console/",
    "server/etcd-files/",
    "server/inspect/",
    "server/src/service/",
    "server/src/http/",
    "server/tools/src/demo",
];

/// How many dependencies may share one comment.
const GROUP_MAX: usize = 6;

#[test]
fn crates_depend_only_on_lower_layers() {
    let mut wrong = Vec::new();
    for file in files() {
        let Some(folder) = file.path.strip_suffix("/Cargo.toml") else { continue };
        let row = |table: &[(&str, &'static [&'static str])]| {
            table.iter().find(|(name, _)| *name == folder).map(|(_, allowed)| *allowed)
        };
        let (all, kvds) = (row(ALL_DEPENDENCIES), row(KVDS_CRATES));
        let Some(allowed) = all.or(kvds) else {
            if !folder.starts_with("tests") && !folder.starts_with("benches") {
                wrong.push(format!("{folder} is a crate without a row here"));
            }
            continue;
        };
        let judged = |name: &&str| all.is_some() || name.starts_with("kvd");
        let strangers = dependencies(&file.text).into_iter().filter(judged);
        let strangers = strangers.filter(|name| !allowed.contains(name));
        wrong.extend(strangers.map(|name| format!("{folder} depends on {name}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn libraries_are_named_in_one_folder_only() {
    let mut wrong = Vec::new();
    for file in rust_files() {
        let code = code_only(&file.text);
        for (library, folder) in NAMED_ONLY_IN {
            if !file.path.starts_with(folder) && names_crate(&code, library) {
                wrong.push(format!("{} names {library}; only {folder} may", file.path));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn etcds_messages_stay_at_the_edge() {
    let is_inside = |file: &File| {
        file.path.starts_with("server/")
            && !file.path.contains("tests")
            && !MESSAGES_SEEN_BY.iter().any(|folder| file.path.starts_with(folder))
    };
    let names =
        |file: &File| words(&production_code(file)).any(|word| ETCDS_MESSAGES.contains(&word));
    let wrong = rust_files().into_iter().filter(|file| is_inside(file) && names(file));
    let wrong: Vec<String> = wrong.map(|file| file.path).collect();
    assert!(wrong.is_empty(), "these files name etcd's messages: {wrong:#?}");
}

/// A comment above each library says why kvd needs it; a few that belong together may share one.
#[test]
fn every_dependency_has_a_reason() {
    let root = files().into_iter().find(|file| file.path == "Cargo.toml");
    let root = root.expect("the root has a Cargo.toml").text;
    let lines = root.lines().skip_while(|line| *line != "[workspace.dependencies]").skip(1);
    let mut covered = 0;
    for line in lines.take_while(|line| !line.starts_with('[')) {
        match line {
            comment if comment.starts_with('#') => covered = GROUP_MAX,
            "" => covered = 0,
            own if own.starts_with("kvd") => {}
            dependency => {
                assert!(covered > 0, "no comment says why kvd needs this: {dependency}");
                covered -= 1;
            }
        }
    }
}

/// The names of a manifest's dependencies, except those that only tests or build scripts use.
fn dependencies(manifest: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut inside = false;
    for line in manifest.lines() {
        if line.starts_with('[') {
            inside = line == "[dependencies]" || line.ends_with(".dependencies]");
        } else if inside
            && let Some((name, _)) = line.split_once(['=', '.'])
            && !name.starts_with(['#', ' '])
        {
            names.push(name.trim());
        }
    }
    names
}

/// Whether a path in the code starts with this crate. A module of the same name comes after `::`.
fn names_crate(code: &str, name: &str) -> bool {
    code.match_indices(name).any(|(at, _)| {
        let (before, behind) = (&code[..at], &code[at + name.len()..]);
        let in_path = before.ends_with(|c: char| c.is_alphanumeric() || "_:".contains(c));
        let imported = before.ends_with("use ") && behind.starts_with([';', ' ']);
        !in_path && (behind.starts_with("::") || imported)
    })
}

#[test]
fn manifests_and_paths_are_read() {
    let manifest = "[package]\nname = \"x\"\n[dependencies]\n# c = d\na = \"1\"\nb.workspace = true\n[dev-dependencies]\ne = \"1\"\n";
    assert_eq!(dependencies(manifest), ["a", "b"]);
    for named in ["use sled::Db;", "let db: sled::Db;", "use sled;", "use sled as s;"] {
        assert!(names_crate(named, "sled"), "{named}");
    }
    for other in ["mod sled;", "use stores::sled::Folder;", "use self::sled::X;", "let sled = 1;"] {
        assert!(!names_crate(other, "sled"), "{other}");
    }
}
