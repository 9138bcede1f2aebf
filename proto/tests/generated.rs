//! Generated code and descriptors are committed, so that a build needs no generator. These tests check that they are
//! current; `KVD_RECORD=1 cargo tools is_current` writes them again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kvd_kit::{programs, settings};

const STALE: &str = "is stale: run `KVD_RECORD=1 cargo tools is_current`";

#[test]
fn the_generated_code_is_current() -> Result<()> {
    let root = programs::workspace().join("proto");
    let mut compiler = protox::Compiler::new([&root])?;
    for directory in ["etcd", "grpc", "kvd"].map(|name| root.join(name)) {
        let names = files(&directory)?.into_keys();
        let protos = names.filter(|name| name.extension().is_some_and(|end| end == "proto"));
        compiler.include_imports(true).open_files(protos.map(|name| directory.join(name)))?;
    }
    let output = tempfile::tempdir()?;
    fs::write(output.path().join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::Codec")
        .emit_rerun_if_changed(false)
        .out_dir(output.path())
        .compile_fds(compiler.file_descriptor_set())?;
    let (generated, committed) = (files(output.path())?, root.join("src/generated"));
    for (name, content) in &generated {
        ensure_current(&committed.join(name), content)?;
    }
    for name in files(&committed)?.keys() {
        ensure!(generated.contains_key(name), "no .proto file generates {name:?}: delete it");
    }
    Ok(())
}

/// No code is generated for Kubernetes' objects, because it would take minutes to compile.
#[test]
fn the_descriptor_set_of_kubernetes_is_current() -> Result<()> {
    let directory = programs::workspace().join("server/inspect/kubernetes");
    let mut compiler = protox::Compiler::new([&directory])?;
    compiler.open_file("objects.proto")?;
    ensure_current(&directory.join("objects.bin"), &compiler.encode_file_descriptor_set())
}

fn ensure_current(path: &Path, content: &[u8]) -> Result<()> {
    // A file that is written again rebuilds every crate above it, even if it has not changed.
    if fs::read(path).ok().as_deref() != Some(content) {
        ensure!(settings::is_recording(), "{} {STALE}", path.display());
        fs::write(path, content)?;
    }
    Ok(())
}

/// The contents of a directory's files. They are ordered by name, so that the output is the same on every machine.
fn files(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name().into(), fs::read(entry.path())?));
    fs::read_dir(directory)?.map(|entry| read(entry?)).collect()
}
