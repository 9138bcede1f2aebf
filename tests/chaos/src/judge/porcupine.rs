//! Asks Porcupine, which runs in a child process, for its verdicts.
//!
//! Each request is one line of JSON with the operations of a part, as the history has them. The Go program does its own
//! preprocessing, so that a mistake in ours cannot mislead both checkers. Each response is one word on a line.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::json;

use super::Verdict;
use super::operation::{Access, Operation, Verb};
use super::value::Value;

/// The time for one part. After this timeout, the part is undecided.
const TIMEOUT: &str = "10s";

/// The running Go program.
pub(super) struct Porcupine {
    child: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl Porcupine {
    pub(super) fn start(program: &Path) -> Result<Self> {
        let mut child = Command::new(program)
            .args(["-timeout", TIMEOUT])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start Porcupine ({})", program.display()))?;
        let requests = child.stdin.take().context("Porcupine has no input")?;
        let responses = BufReader::new(child.stdout.take().context("Porcupine has no output")?);
        Ok(Self { child, requests, responses })
    }

    /// Sends a part.
    pub(super) fn send(&mut self, operations: &[Operation]) -> Result<()> {
        let encode = |operation: &Operation| {
            json!({
                "call": operation.begun.position,
                "return": operation.ended.map(|ended| ended.position),
                "accesses": operation.accesses.iter().map(encode_access).collect::<Vec<_>>(),
            })
        };
        let mut line = serde_json::to_vec(&operations.iter().map(encode).collect::<Vec<_>>())?;
        line.push(b'\n');
        self.requests.write_all(&line).context("cannot send a request to Porcupine")
    }

    /// Waits for the verdict on the part that was sent last.
    pub(super) fn receive(&mut self) -> Result<Verdict> {
        let mut line = String::new();
        self.responses.read_line(&mut line).context("cannot read Porcupine's response")?;
        match line.trim_end() {
            "Ok" => Ok(Verdict::Valid),
            "Illegal" => Ok(Verdict::Invalid),
            "Unknown" => Ok(Verdict::Undecided),
            "" => bail!("Porcupine exited without a verdict"),
            other => bail!("unexpected response from Porcupine: {other}"),
        }
    }
}

impl Drop for Porcupine {
    fn drop(&mut self) {
        // Both calls fail only if the process is already gone.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn encode_access(access: &Access) -> serde_json::Value {
    let key = access.key.as_ref().map(Value::to_string).unwrap_or_default();
    let write = |f: &str, value: &Value| json!({ "f": f, "key": key, "value": value.to_string() });
    match &access.verb {
        Verb::Read(value) => {
            let items =
                value.items().map(|items| items.iter().map(Value::to_string).collect::<Vec<_>>());
            json!({ "f": "read", "key": key, "value": value.to_string(), "items": items })
        }
        Verb::Cas(old, new) => {
            json!({ "f": "cas", "key": key, "old": old.to_string(), "value": new.to_string() })
        }
        Verb::Write(value) => write("write", value),
        Verb::Add(value) => write("add", value),
        Verb::Append(value) => write("append", value),
    }
}
