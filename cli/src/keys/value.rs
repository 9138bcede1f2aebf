//! Values from files, and values as people see them in messages.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;

use crate::compat::quote::quote;
use crate::failure::Failure;

/// Larger values are refused before they are read to their end. Servers accept 1.5 MiB, unless an operator raises
/// `--max-request-bytes`.
const BYTES_MAX: u64 = 256 << 20;

/// The number of bytes of a value that a message shows.
const SHOWN: usize = 60;

/// Reads a file, or stdin if the name is `-`, byte for byte.
pub(super) fn read(file: &OsStr) -> Result<Bytes, Failure> {
    if file == "-" {
        return limited("stdin", Ok(io::stdin()));
    }
    limited(&file.to_string_lossy(), File::open(Path::new(file)))
}

/// Reads a source to its end, unless it is too large.
fn limited(name: &str, source: io::Result<impl Read>) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    let size = source.and_then(|source| source.take(BYTES_MAX + 1).read_to_end(&mut value));
    match size {
        Ok(size) if size as u64 > BYTES_MAX => Err(Failure::error(format!(
            "{name} is too large for a value: it has more than {} MiB",
            BYTES_MAX >> 20
        ))),
        Ok(_) => Ok(value.into()),
        Err(error) => Err(Failure::error(format!("cannot read {name}: {error}"))),
    }
}

/// The value in quotes; of a long one the beginning and the size.
pub(super) fn shown(value: &[u8]) -> String {
    match value.get(..SHOWN) {
        Some(start) if value.len() > SHOWN => {
            // Characters are not cut into pieces.
            let start = start.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            format!("{}… ({} bytes)", quote(start.as_bytes()), value.len())
        }
        _ => quote(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_are_cut_between_characters() {
        assert_eq!(shown(b"a\n"), r#""a\n""#);
        let long = format!("x{}", "é".repeat(100));
        assert_eq!(shown(long.as_bytes()), format!("\"x{}\"… (201 bytes)", "é".repeat(29)));
    }

    #[test]
    fn a_file_that_does_not_end_is_refused() {
        let failure = read("/dev/zero".as_ref()).unwrap_err();
        assert!(failure.text.contains("too large"), "{}", failure.text);
        assert!(read("/no/such".as_ref()).unwrap_err().text.starts_with("cannot read /no/such: "));
    }
}
