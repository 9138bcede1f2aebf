//! Compiles the descriptors of Kubernetes' objects. No code is generated from them, which would take minutes.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=kubernetes/objects.proto");
    let mut compiler = protox::Compiler::new(["kubernetes"])?;
    compiler.open_file("objects.proto")?;
    let written = PathBuf::from(env::var("OUT_DIR")?).join("objects.bin");
    Ok(fs::write(written, compiler.encode_file_descriptor_set())?)
}
