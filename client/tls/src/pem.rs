//! Finds the blocks of a PEM file. The parsers of libraries each refuse files that Go reads: with other labels, with
//! headers, with tabs or with empty lines.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use thiserror::Error;

/// A wanted block cannot be read. Go would skip it; but a file that is being written must not pass for a shorter one.
#[derive(Debug, PartialEq, Eq, Error)]
#[error(
    "the file is broken or not complete: the block that begins in line {0} has no end, or is not Base64"
)]
pub(crate) struct Broken(usize);

/// The label and the content of each block with a wanted label.
pub(crate) fn blocks(
    file: &[u8],
    is_wanted: fn(&str) -> bool,
) -> Result<Vec<(String, Vec<u8>)>, Broken> {
    let text = String::from_utf8_lossy(file).replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).map(str::trim_end).zip(1..);
    let mut found = Vec::new();
    while let Some((line, number)) = lines.next() {
        let label = line.strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
        let Some(label) = label.filter(|label| is_wanted(label)) else { continue };
        let (end, mut content) = (format!("-----END {label}-----"), String::new());
        loop {
            match lines.next().ok_or(Broken(number))?.0 {
                line if line.starts_with(&end) => break,
                header if header.contains(':') => {}
                line => content.extend(line.split_whitespace()),
            }
        }
        let content =
            STANDARD_NO_PAD.decode(content.trim_end_matches('=')).map_err(|_| Broken(number))?;
        found.push((label.to_owned(), content));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_found_among_other_text() {
        let read = |file: &str| {
            blocks(file.as_bytes(), |label| label == "A")
                .map(|all| all.into_iter().map(|it| it.1).collect())
        };
        for file in [
            "-----BEGIN A-----\nAQID\nBA==\n-----END A-----",
            "-----BEGIN A-----\t\r\nComment: x\r\n\r\n  AQ ID\r\n\r\nBA==\r\n-----END A----- \r\n",
            "-----BEGIN B-----\n?\n# -----BEGIN A-----\n-----BEGIN A-----\nAQIDBA==\n-----END A-----\n-----BEGIN B-----",
        ] {
            assert_eq!(read(file), Ok(vec![vec![1, 2, 3, 4]]), "{file}");
        }
        for file in [
            "\n-----BEGIN A-----\nAQID",
            "\n-----BEGIN A-----\nAQ\n-----BEGIN A-----\nAQID\n-----END A-----",
        ] {
            assert_eq!(read(file), Err(Broken(2)), "{file}");
        }
    }
}
