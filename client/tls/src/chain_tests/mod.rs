//! Chains that no usual program writes.

mod costs;
mod forms;

use crate::testing::{Draft, sequence, value};

/// The numbers of keys.
const ROOT: u8 = 0;
const OWN: u8 = 2;

/// The last numbers of extensions.
const NAMES: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
const NAME_CONSTRAINTS: u8 = 30;

const NULL: &[u8] = &[5, 0];

fn root() -> Vec<u8> {
    Draft::authority("root", ROOT, "root").signed_by(ROOT)
}

fn alice() -> Draft {
    Draft::new("alice", OWN, "root")
}

fn oid(bytes: &[u8]) -> Vec<u8> {
    value(6, [bytes])
}

fn long_oid(bytes: usize) -> Vec<u8> {
    value(6, [vec![0x2a], vec![0xff; bytes], vec![0x7f]])
}

fn host(name: impl AsRef<[u8]>) -> Vec<u8> {
    value(0x82, [name])
}

/// The bytes of a different OID for each number below 16,384.
fn small_id(number: u16) -> [u8; 3] {
    [0x2a, (number >> 7).to_le_bytes()[0], number.to_le_bytes()[0] & 0x7f]
}

fn many_extensions(count: u16) -> Vec<Vec<u8>> {
    (0..count).map(|number| sequence([oid(&small_id(number)), vec![4, 0]])).collect()
}
