//! Changes the flags of a member.

use std::fmt::Display;

/// Sets a flag, and replaces an earlier value.
pub(crate) fn set(arguments: &mut Vec<String>, name: &str, value: impl Display) {
    remove(arguments, name);
    arguments.push(format!("--{name}={value}"));
}

/// Takes a flag away.
pub(crate) fn remove(arguments: &mut Vec<String>, name: &str) {
    let begin = format!("--{name}=");
    arguments
        .retain(|argument| !argument.starts_with(&begin) && *argument != begin[..begin.len() - 1]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_is_set_once() {
        let mut arguments = vec!["--name=a".to_owned(), "--force".to_owned()];
        set(&mut arguments, "name", "b");
        remove(&mut arguments, "force");
        assert_eq!(arguments, ["--name=b"]);
    }
}
