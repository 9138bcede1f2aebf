//! Reads passwords: from the terminal, which doesn't show them, or from a pipe.

use std::io::{self, BufRead as _, Read as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::failure::Failure;
use crate::output::terminal::inline;

/// Ctrl-C, Ctrl-D, Ctrl-U, and the two characters that terminals send for the key that deletes.
const INTERRUPT: u8 = 3;
const END: u8 = 4;
const ERASE_LINE: u8 = 21;
const BACKSPACE: u8 = 8;
const DELETE: u8 = 127;

/// The password of a user who exists.
pub(crate) fn existing() -> Result<String, Failure> {
    ask("Password: ")
}

/// A password for a user. At a terminal, it is asked for twice.
pub(crate) fn new(user: &str, interactive: bool) -> Result<String, Failure> {
    if !interactive {
        // As in etcdctl, it ends with the first space.
        let line = line()?;
        return Ok(line.split_whitespace().next().unwrap_or_default().to_owned());
    }
    let password = ask(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::bad_args("empty password"));
    }
    if ask(&format!("Type password of {user} again for confirmation: "))? != password {
        return Err(Failure::bad_args("given passwords are different"));
    }
    Ok(password)
}

fn ask(prompt: &str) -> Result<String, Failure> {
    let mut stdout = io::stdout();
    let _shown = stdout.write_all(inline(prompt).as_bytes()).and_then(|()| stdout.flush());
    let typed = match Silent::begin() {
        Some(_silent) => typed(),
        None => line(),
    };
    let _shown = stdout.write_all(b"\n");
    typed
}

fn line() -> Result<String, Failure> {
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    read.map_err(|error| Failure::bad_args(format!("failed to ask password: {error}.")))?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads what is typed. The keys that edit a line or end the program come as characters, because a signal would leave
/// the terminal as it is.
fn typed() -> Result<String, Failure> {
    let mut typed = Vec::new();
    for byte in io::stdin().lock().bytes() {
        match byte
            .map_err(|error| Failure::bad_args(format!("failed to ask password: {error}.")))?
        {
            b'\n' | b'\r' | END => break,
            INTERRUPT => return Err(Failure::interrupted("interrupted")),
            BACKSPACE | DELETE => {
                // A character may have several bytes.
                while typed.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {}
            }
            ERASE_LINE => typed.clear(),
            byte => typed.push(byte),
        }
    }
    String::from_utf8(typed).map_err(|_| Failure::bad_args("the password is not UTF-8"))
}

/// As long as this exists, the terminal doesn't show what is typed, and passes on every key.
struct Silent(Termios);

impl Silent {
    /// `None` if stdin is no terminal.
    fn begin() -> Option<Self> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin).ok()?;
        let mut silent = before.clone();
        silent.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        tcsetattr(&stdin, OptionalActions::Flush, &silent).ok()?;
        Some(Self(before))
    }
}

impl Drop for Silent {
    fn drop(&mut self) {
        let _restored = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
