//! Plain HTTP for tests: one request per connection, with the unmodified answer.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use anyhow::{Context as _, bail};
use kvd_kit::wait::{self, TIMEOUT};

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// Names in lower case, in the order received.
    pub headers: Vec<(String, String)>,
    /// The body, with chunks joined.
    pub body: String,
}

impl Answer {
    /// The first header of this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }
}

/// Sends a request to `url`, which is `http://host:port`, and waits for the whole answer.
pub fn ask(url: &str, method: &str, path: &str, body: &str) -> anyhow::Result<Answer> {
    ask_with(url, method, path, &[], body)
}

/// Waits until the server at `url` listens and is healthy.
pub fn wait_healthy(url: &str) -> anyhow::Result<()> {
    let is_healthy = || Ok(ask(url, "GET", "/health", "").is_ok_and(|it| it.status == 200));
    wait::until(&format!("{url} is healthy"), is_healthy)
}

/// The same with additional headers.
pub fn ask_with(
    url: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> anyhow::Result<Answer> {
    let mut reading = begin(url, method, path, headers, body)?;
    let mut body = Vec::new();
    while let Some(piece) = reading.piece()? {
        body.extend(piece);
    }
    let body = String::from_utf8(body)?;
    Ok(Answer { status: reading.status, headers: reading.headers, body })
}

/// Sends a request, and waits for this many lines of a streamed answer.
pub fn ask_lines(url: &str, path: &str, body: &str, lines: usize) -> anyhow::Result<Vec<String>> {
    let mut reading = begin(url, "POST", path, &[], body)?;
    let mut text = Vec::new();
    while text.iter().filter(|byte| **byte == b'\n').count() < lines {
        text.extend(reading.piece()?.context("the answer ended")?);
    }
    Ok(String::from_utf8(text)?.lines().map(str::to_owned).collect())
}

/// An answer whose body is not read yet.
struct Reading {
    stream: BufReader<TcpStream>,
    status: u16,
    headers: Vec<(String, String)>,
    /// Remaining bytes; `None` if the body has chunks, or ends with the connection.
    left: Option<usize>,
    chunked: bool,
}

fn begin(
    url: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> anyhow::Result<Reading> {
    let address = url.strip_prefix("http://").context("an address that is no http://")?;
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let length = body.len();
    let more: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {length}\r\n{more}\r\n{body}"
    )?;
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    stream.read_line(&mut line)?;
    let status = line.split(' ').nth(1).context("an answer without a status")?.parse()?;
    let mut headers = Vec::new();
    loop {
        line.clear();
        stream.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(": ") else { break };
        headers.push((name.to_lowercase(), value.to_owned()));
    }
    let header =
        |name: &str| headers.iter().find(|(given, _)| given == name).map(|(_, value)| value);
    let left = header("content-length").map(|length| length.parse()).transpose()?;
    let chunked = header("transfer-encoding").is_some_and(|coding| coding == "chunked");
    Ok(Reading { stream, status, headers, left, chunked })
}

impl Reading {
    /// The next piece of the body; `None` at its end.
    fn piece(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        if self.chunked {
            return self.chunk();
        }
        let mut piece = Vec::new();
        match self.left.take() {
            Some(left) => {
                piece.resize(left, 0);
                self.stream.read_exact(&mut piece)?;
                self.left = Some(0);
            }
            None => drop(self.stream.read_to_end(&mut piece)?),
        }
        Ok((!piece.is_empty()).then_some(piece))
    }

    fn chunk(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let Ok(length) = usize::from_str_radix(line.trim(), 16) else {
            bail!("the answer broke off");
        };
        let mut piece = vec![0; length + 2];
        self.stream.read_exact(&mut piece)?;
        piece.truncate(length);
        Ok((length > 0).then_some(piece))
    }
}
