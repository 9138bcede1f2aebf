//! `txn`: conditions and operations from stdin or a file.
//!
//! The input has three paragraphs, each ended by an empty line: the conditions, the operations if all of them hold, and
//! the operations otherwise. A condition has the form `target("key") op "value"`; operations are command lines of
//! `get`, `put` and `del`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write as _};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use clap::Args;
use kvd_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvd_client::proto::etcdserverpb::request_op::Request;
use kvd_client::proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use prost::Message as _;

use super::del::{self, Range};
use super::get::Get;
use super::put::{self, Write};
use super::replies::Reply;
use super::words::{string, words};
use crate::command::{DryRun, Needs, Run, number};
use crate::compat::cobra;
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{MESSAGE_FORMATS, Outcome};

/// Run a transaction read from stdin or a file
#[derive(Args)]
#[command(after_help = GRAMMAR)]
pub(crate) struct Txn {
    /// Prompt for each part of the transaction
    #[arg(long, short)]
    interactive: bool,
    /// Read the transaction from a file instead of stdin
    #[arg(long, short, value_name = "FILE", conflicts_with = "interactive")]
    file: Option<PathBuf>,
    #[arg(hide = true)]
    arguments: Vec<OsString>,
}

const GRAMMAR: &str = r#"The input has three parts, and an empty line ends each of them, also the last:
  1. conditions, one a line: TARGET("KEY") OPERATOR "VALUE"
     TARGET is value, version, create, mod (revisions) or lease; OPERATOR is =, !=, < or >.
     The version, create and mod of a key that does not exist are 0.
  2. commands to run if all conditions hold: get, put and del with their arguments, one a line
  3. commands to run otherwise
All commands of a part happen at once, or none. Words with blanks stand in quotes.

Examples:
  # Take a job, unless another host has it
  printf 'version("/job/7") = "0"\n\nput /job/7 mine\n\nget /job/7\n\n' > take.txt
  kvctl txn --file take.txt --dry-run
  kvctl txn < take.txt"#;

impl Run for Txn {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let request = self.request(global)?;
        let (writer, size) = (global.writer().await?, request.encoded_len());
        let response = writer.txn(request).await;
        let response = response.map_err(|error| Failure::of_write(error, size))?;
        Ok(Outcome::printed(Reply::Txn(&response).print(global.printer)))
    }
}

impl Txn {
    /// The changes that the transaction would make. The server evaluates the conditions in a transaction without
    /// commands.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let TxnRequest { compare, success, failure } = self.request(global)?;
        let client = global.client()?;
        let conditions = TxnRequest { compare, ..Default::default() };
        let (result, commands) = match client.txn(conditions).await?.succeeded {
            true => ("all conditions hold", success),
            false => ("a condition does not hold", failure),
        };
        let mut changes = String::new();
        for request in commands.into_iter().filter_map(|command| command.request) {
            let change = match request {
                Request::RequestPut(request) => put::preview(&client, &request).await?,
                Request::RequestDeleteRange(request) => del::preview(&client, &request).await?,
                Request::RequestRange(_) | Request::RequestTxn(_) => continue,
            };
            changes.push_str(&format!("\n- {change}"));
        }
        Ok(match changes.is_empty() {
            true => format!("change nothing, because {result}"),
            false => format!("do this, because {result}:{changes}"),
        })
    }

    fn request(&self, global: &Global) -> Result<TxnRequest, Failure> {
        if !self.arguments.is_empty() {
            return Err(Failure::bad_args("txn command does not accept argument"));
        }
        global.printer.allow(&MESSAGE_FORMATS)?;
        if let Some(path) = &self.file {
            let failed = |error| format!("cannot read {}: {error}", path.display());
            let file = File::open(path).map_err(|error| Failure::error(failed(error)))?;
            return read(global.called, BufReader::new(file), |_| {});
        }
        let prompt = |text: &str| {
            if self.interactive {
                // If the prompt cannot be printed, the input is still read.
                let _ = writeln!(io::stdout(), "{text}");
            }
        };
        read(global.called, io::stdin().lock(), prompt)
    }
}

fn read(
    called: Name,
    mut input: impl BufRead,
    prompt: impl Fn(&str),
) -> Result<TxnRequest, Failure> {
    let operation = |line: &[u8]| operation(called, line);
    prompt("compares:");
    let compare = paragraph(&mut input, condition)?;
    prompt("success requests (get, put, del):");
    let success = paragraph(&mut input, operation)?;
    prompt("failure requests (get, put, del):");
    let failure = paragraph(&mut input, operation)?;
    Ok(TxnRequest { compare, success, failure })
}

/// Reads one paragraph. If the input ends before the empty line, a part may be missing, so the command fails and
/// changes nothing.
fn paragraph<T>(
    input: &mut impl BufRead,
    parse: impl Fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut parsed = Vec::new();
    loop {
        let mut line = Vec::new();
        let read = input.read_until(b'\n', &mut line);
        read.map_err(|error| Failure::invalid_input(error.to_string()))?;
        if line.pop() != Some(b'\n') {
            let detail = "the input ended too early: an empty line must end each of its three parts, also the last";
            return Err(Failure {
                detail: Some(detail.to_owned()),
                ..Failure::invalid_input("EOF")
            });
        }
        match line.trim_ascii() {
            [] => return Ok(parsed),
            line => parsed.push(parse(line)?),
        }
    }
}

fn condition(line: &[u8]) -> Result<Compare, Failure> {
    let shown = String::from_utf8_lossy(line);
    let malformed =
        |why: &str| Failure::invalid_input(format!("malformed comparison: {shown}{why}"));
    let Parts { target, key, operator, value } = Parts::of(line).ok_or_else(|| malformed(""))?;
    let result = match operator {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b">" => CompareResult::Greater,
        b"<" => CompareResult::Less,
        other => {
            let other = String::from_utf8_lossy(other);
            return Err(malformed(&format!(" (unknown operator {other})")));
        }
    };
    let number = |parse: fn(&str) -> Result<i64, Failure>| {
        let text = str::from_utf8(&value).unwrap_or_default();
        let invalid = format!("invalid txn compare request: {shown}");
        parse(text).map_err(|_| Failure::invalid_input(invalid))
    };
    let (target, union) = match target {
        b"ver" | b"version" => {
            (CompareTarget::Version, TargetUnion::Version(number(number::decimal)?))
        }
        b"c" | b"create" => {
            (CompareTarget::Create, TargetUnion::CreateRevision(number(number::decimal)?))
        }
        b"m" | b"mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(number::decimal)?)),
        b"lease" => (CompareTarget::Lease, TargetUnion::Lease(number(number::hexadecimal)?)),
        b"val" | b"value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        other => {
            let other = String::from_utf8_lossy(other);
            return Err(malformed(&format!(" (unknown target {other})")));
        }
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        range_end: Default::default(),
        target_union: Some(union),
    })
}

/// The parts of a condition.
struct Parts<'a> {
    target: &'a [u8],
    key: Vec<u8>,
    operator: &'a [u8],
    value: Vec<u8>,
}

impl<'a> Parts<'a> {
    fn of(line: &'a [u8]) -> Option<Self> {
        let open = line.iter().position(|&byte| byte == b'(')?;
        let (key, rest) = string(line[open + 1..].trim_ascii_start())?;
        let rest = rest.trim_ascii_start().strip_prefix(b")")?;
        let quote = rest.iter().position(|&byte| byte == b'"')?;
        let (value, end) = string(&rest[quote..])?;
        let target = line[..open].trim_ascii();
        let operator = rest[..quote].trim_ascii();
        end.is_empty().then_some(Self { target, key, operator, value })
    }
}

fn operation(called: Name, line: &[u8]) -> Result<RequestOp, Failure> {
    let shown = String::from_utf8_lossy(line);
    let invalid = || Failure::invalid_input(format!("invalid txn request: {shown}"));
    let words = words(line).ok_or_else(invalid)?;
    let (name, arguments) = words.split_first().ok_or_else(invalid)?;
    let arguments: Vec<_> = arguments.iter().cloned().map(OsString::from_vec).collect();
    let request = match name.as_slice() {
        b"get" => cobra::parse::<Get>(called, &arguments)
            .map(|get| get.operation().map(Request::RequestRange)),
        b"put" => cobra::parse::<Write>(called, &arguments)
            .map(|put| put.request(|| Ok(None)).map(Request::RequestPut)),
        b"del" => cobra::parse::<Range>(called, &arguments)
            .map(|range| range.request().map(Request::RequestDeleteRange)),
        _ => return Err(invalid()),
    };
    let request = request.map_err(|_| invalid())?;
    let request = request.map_err(|failure| {
        Failure::invalid_input(format!("invalid txn request: {shown} ({})", failure.text))
    })?;
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Result<TxnRequest, Failure> {
        read(Name::Kvctl, text.as_bytes(), |_| {})
    }

    #[test]
    fn reads_three_paragraphs() {
        let text =
            "ver(\"a\") > \"0\"\nlease ( \"b\" )=\"1f\" \n\nput a \"x y\"\nget a --prefix\n\n\n";
        let request = parse(text).unwrap();
        assert_eq!(request.compare.len(), 2);
        assert_eq!(request.compare[1].key, "b");
        assert_eq!(request.compare[1].target_union, Some(TargetUnion::Lease(0x1f)));
        assert_eq!(request.success.len(), 2);
        let Some(Request::RequestPut(put)) = &request.success[0].request else { unreachable!() };
        assert_eq!(put.value, "x y");
        assert!(request.failure.is_empty());
    }

    #[test]
    fn what_is_not_a_transaction_is_invalid_input() {
        for text in [
            "",
            "\n\n",
            "\nput a b\n\nput a c\n",
            "foo\n\n\n\n",
            "foo(\"a\") = \"b\"\n\n\n\n",
            "val(\"a\") ~ \"b\"\n\n\n\n",
            "val(\"a\") = b\n\n\n\n",
            "val(a) = \"b\"\n\n\n\n",
            "val(\"a\") = \"b\" c\n\n\n\n",
            "ver(\"a\") = \"b\"\n\n\n\n",
            "\nput\n\n\n",
            "\nput a\n\n\n",
            "\nput a \"b\n\n\n",
            "\nget a --bogus\n\n\n",
            "\nget a --raw\n\n\n",
            "\ntxn a\n\n\n",
        ] {
            assert_eq!(parse(text).expect_err(text).code, 3, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn no_input_is_too_strange(text in "[av(\")=<!\\\\ \n]{0,30}") {
            let _ = parse(&text);
        }
    }
}
