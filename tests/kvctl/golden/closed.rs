//! Ports on which nothing listens, because this process holds them. Cases write them as the ports 1 to 9.

use anyhow::{Context, Result};
use tokio::net::TcpSocket;

const HOST: &str = "127.0.0.1:";

/// Ports in ascending order, so that addresses sort in the same way in every run.
pub(crate) struct Closed(Vec<(u16, TcpSocket)>);

impl Closed {
    pub(crate) fn hold() -> Result<Self> {
        let bind = |_| {
            let socket = TcpSocket::new_v4()?;
            socket.bind((std::net::Ipv4Addr::LOCALHOST, 0).into())?;
            Ok((socket.local_addr()?.port(), socket))
        };
        let ports: Result<Vec<_>> = (1..=9).map(bind).collect();
        let mut ports = ports.context("holding ports")?;
        ports.sort_by_key(|(port, _)| *port);
        Ok(Self(ports))
    }

    /// A word of a case with the real ports.
    pub(crate) fn real(&self, word: &str) -> String {
        self.pairs()
            .fold(format!("{word} "), |word, (name, real)| {
                [",", " ", "/"].iter().fold(word, |word, end| {
                    word.replace(&format!("{name}{end}"), &format!("{real}{end}"))
                })
            })
            .trim_end()
            .to_owned()
    }

    /// Output with the ports as in the case.
    pub(crate) fn named(&self, output: &str) -> String {
        self.pairs().fold(output.to_owned(), |output, (name, real)| output.replace(&real, &name))
    }

    fn pairs(&self) -> impl Iterator<Item = (String, String)> {
        let numbered = self.0.iter().zip(1..);
        numbered.map(|((port, _), number)| (format!("{HOST}{number}"), format!("{HOST}{port}")))
    }
}
