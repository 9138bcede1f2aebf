//! Quotes words so that they can be pasted into a shell.

use std::fmt::Write as _;

use crate::text::{is_printable, quote};

/// The word as a shell reads it: as it is, in single quotes, or with escapes if it is not printable text.
#[must_use]
pub fn word(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        // zsh replaces `=NAME` with the path of a program.
        Ok(text) if text.chars().all(is_plain) && !text.is_empty() && !text.starts_with('=') => {
            text.to_owned()
        }
        Ok(text) if text.chars().all(is_printable) => format!("'{}'", text.replace('\'', r"'\''")),
        _ => escaped(bytes),
    }
}

/// A word with URLs. The brackets of IPv6 addresses get no quotes, so that scripts can split the output at blanks.
#[must_use]
pub fn urls(text: &str) -> String {
    if is_plain_url(text) { text.to_owned() } else { word(text.as_bytes()) }
}

/// Whether a URL needs no quotes.
#[must_use]
pub fn is_plain_url(text: &str) -> bool {
    text.chars().all(|character| is_plain(character) || matches!(character, '[' | ']'))
}

/// An argument with the flags of its command. An argument that looks like a flag comes last, after `--`.
#[must_use]
pub fn with_flags(argument: &[u8], flags: &str) -> String {
    let line = match argument.starts_with(b"-") {
        true => format!("{flags} -- {}", word(argument)),
        false => format!("{} {flags}", word(argument)),
    };
    line.trim_ascii().to_owned()
}

/// A command to paste; `None` if its argument has a NUL byte. The argument would end there, and name another key.
#[must_use]
pub fn command(name: &str, argument: &[u8], flags: &str) -> Option<String> {
    (!argument.contains(&0)).then(|| format!("{name} {}", with_flags(argument, flags)))
}

/// The assignment of a variable. The value has etcdctl's double quotes, unless a shell would change it in them.
#[must_use]
pub fn variable(name: &str, value: &str) -> String {
    match value.chars().all(|character| is_printable(character) && !"$`!".contains(character)) {
        true => format!("{name}={}", quote(value.as_bytes())),
        false => format!("{name}={}", word(value.as_bytes())),
    }
}

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "/._-:=@%+,".contains(character)
}

/// The form `$'…'`, which bash, zsh and ksh understand. It has no quote inside, because other shells would end the word
/// there and run the rest.
fn escaped(bytes: &[u8]) -> String {
    let mut word = "$'".to_owned();
    for &byte in bytes {
        match byte {
            b' '..=b'~' if !b"'\\".contains(&byte) => word.push(char::from(byte)),
            _ => write!(word, "\\x{byte:02x}").expect("writing to a string does not fail"),
        }
    }
    word.push('\'');
    word
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_the_same_bytes() {
        let words: [&[u8]; 7] =
            [b"/app/a-1", b"", b"two words", b"it's", "é".as_bytes(), b"a\nb'c\\", b"\xff1\x01"];
        for bytes in words {
            let script = format!("printf %s {}", word(bytes));
            let read = Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(read.stdout, bytes, "{script}");
        }
        assert_eq!(word(b"/app/a-1"), "/app/a-1");
        assert_eq!(word("'\u{202e}".as_bytes()), r"$'\x27\xe2\x80\xae'");
    }

    #[test]
    fn a_shell_assigns_the_same_text() {
        for value in ["", "a\"b\\", "$(echo a)", "`echo a`'$HOME", "a\n\u{202e}"] {
            let script = format!("{}; printf %s \"$A\"", variable("A", value));
            let read = Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(read.stdout, value.as_bytes(), "{script}");
        }
        assert_eq!(variable("A", "m=http://[::1]:1"), "A=\"m=http://[::1]:1\"");
    }

    #[test]
    fn an_argument_is_no_flag() {
        assert_eq!(with_flags(b"a b", "--at 1"), "'a b' --at 1");
        assert_eq!(with_flags(b"--prefix", "--at 1"), "--at 1 -- --prefix");
        assert_eq!(with_flags(b"a", ""), "a");
    }
}
