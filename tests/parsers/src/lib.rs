//! Fuzz targets for kvd's own parsers of bytes from the network and from files.
//!
//! A target gives any input to its parser, and panics if a property does not hold. Most targets frame the input and
//! compute its checksums first, so that changed bytes reach the code behind the checksums. `mutations.rs` runs
//! each target with seeded mutations, and `tests/fuzz` runs it with libFuzzer.

mod authority;
mod bbolt;
mod chains;
mod codecs;
mod connection;
mod etcd_wal;
mod grpc_frames;
mod input;
mod journal;
mod log;
#[cfg(test)]
mod mutations;
mod peer_frames;
mod snapshot;
mod state;

use std::fs;
use std::path::Path;

use rustix::process::{Resource, Rlimit, setrlimit};

use self::input::Input;

/// Bytes that a process may allocate while it runs a target. Inputs have kilobytes, so only a parser that trusts a length
/// field needs more.
const MEMORY_BYTES_MAX: u64 = 256 << 20;

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "authority", seeds: authority::seeds, check: authority::check },
    Target { name: "bbolt", seeds: bbolt::seeds, check: bbolt::check },
    Target { name: "chains", seeds: chains::seeds, check: chains::check },
    Target { name: "codecs", seeds: codecs::seeds, check: codecs::check },
    Target { name: "etcd_wal", seeds: etcd_wal::seeds, check: etcd_wal::check },
    Target { name: "grpc_frames", seeds: grpc_frames::seeds, check: grpc_frames::check },
    Target { name: "journal", seeds: journal::seeds, check: journal::check },
    Target { name: "log", seeds: log::seeds, check: log::check },
    Target { name: "peer_frames", seeds: peer_frames::seeds, check: peer_frames::check },
    Target { name: "snapshot", seeds: snapshot::seeds, check: snapshot::check },
];

/// A parser with its properties.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name for `cargo fuzz`.
    pub name: &'static str,
    seeds: fn() -> Vec<Vec<u8>>,
    check: fn(Input<'_>) -> bool,
}

impl Target {
    /// The target with this name, which must exist.
    #[must_use]
    pub fn named(name: &str) -> Self {
        *TARGETS.iter().find(|target| target.name == name).expect("a target has this name")
    }

    /// Inputs that the parser accepts. Mutations start from them.
    #[must_use]
    pub fn seeds(self) -> Vec<Vec<u8>> {
        (self.seeds)()
    }

    /// Checks the properties. Returns whether the parser accepted the input.
    pub fn run(self, input: &[u8]) -> bool {
        Input::of(input).is_some_and(self.check)
    }

    /// Prepares a process of libFuzzer: adds the seeds to the corpus of this package, and limits the memory.
    pub fn prepare(self, package: &str) {
        let corpus = Path::new(package).join("corpus").join(self.name);
        fs::create_dir_all(&corpus).expect("the corpus is writable");
        for (number, seed) in self.seeds().iter().enumerate() {
            fs::write(corpus.join(format!("seed-{number}")), seed).expect("the corpus is writable");
        }
        limit_memory();
    }
}

/// Makes a large allocation abort this process, even if the memory is never used.
pub fn limit_memory() {
    let limit = Some(MEMORY_BYTES_MAX);
    setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit }).expect("it is lower");
}
