//! Real UDP and TCP traffic through the faulty network.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};
use std::{iter, thread};

use anyhow::{Context as _, Result, anyhow, ensure};
use kvd_kit::{isolate, programs};
use rustix::thread::move_into_link_name_space;

use super::{Link, Network};

const PORT: u16 = 7000;
/// The timeout for a packet that must arrive.
const TIMEOUT: Duration = Duration::from_secs(20);
/// After this time without a packet, no further one is expected.
const SILENCE: Duration = Duration::from_millis(500);

fn with_network(body: impl FnOnce(Network) -> Result<()>) -> Result<()> {
    programs::ensure_root()?;
    isolate::in_own_process(&["unshare", "--net", "--mount"], || body(Network::new(2, 1)?))
}

/// Opens a socket in a member's namespace. The socket stays there when another thread uses it.
fn inside<T: Send>(
    network: &Network,
    member: usize,
    open: impl FnOnce() -> io::Result<T> + Send,
) -> Result<T> {
    let words = network.enter_words(member);
    let path = words.iter().find_map(|word| word.to_str()?.strip_prefix("--net="));
    let namespace = File::open(path.context("no namespace")?)?;
    let work = || {
        move_into_link_name_space(namespace.as_fd(), None)?;
        Ok(open()?)
    };
    thread::scope(|scope| scope.spawn(work).join()).map_err(|_| anyhow!("a thread panicked"))?
}

/// A UDP socket of one member, connected to the other member.
fn udp(network: &Network, member: usize) -> Result<UdpSocket> {
    let socket = inside(network, member, || UdpSocket::bind((Network::address(member), PORT)))?;
    socket.connect((Network::address(1 - member), PORT))?;
    Ok(socket)
}

fn arrives(from: &UdpSocket, to: &UdpSocket, timeout: Duration) -> Result<bool> {
    to.set_read_timeout(Some(timeout))?;
    from.send(b"x")?;
    Ok(to.recv(&mut [0]).is_ok())
}

#[test]
fn a_cut_drops_packets_until_it_is_healed() -> Result<()> {
    with_network(|network| {
        let (a, b) = (udp(&network, 0)?, udp(&network, 1)?);
        network.set(|_, _| Link { is_cut: true, ..Link::default() });
        ensure!(!arrives(&a, &b, SILENCE)? && !arrives(&b, &a, SILENCE)?);
        network.set(|from, _| Link { is_cut: from == 0, ..Link::default() });
        ensure!(!arrives(&a, &b, SILENCE)? && arrives(&b, &a, TIMEOUT)?);
        network.set(|_, _| Link::default());
        ensure!(arrives(&a, &b, TIMEOUT)? && arrives(&b, &a, TIMEOUT)?);
        ensure!(network.harmed() == 3, "{}", network.harmed());
        Ok(())
    })
}

#[test]
fn a_delay_holds_packets_back() -> Result<()> {
    with_network(|network| {
        let (a, b) = (udp(&network, 0)?, udp(&network, 1)?);
        let delay = Duration::from_millis(200);
        network.set(|_, _| Link { delay, ..Link::default() });
        let start = Instant::now();
        ensure!(arrives(&a, &b, TIMEOUT)? && start.elapsed() >= delay);
        Ok(())
    })
}

#[test]
fn loss_drops_a_share_of_the_packets() -> Result<()> {
    with_network(|network| {
        let (a, b) = (udp(&network, 0)?, udp(&network, 1)?);
        network.set(|_, _| Link { loss_percent: 50, ..Link::default() });
        (0..100).try_for_each(|_| a.send(b"x").map(drop))?;
        b.set_read_timeout(Some(SILENCE * 4))?;
        let received = iter::from_fn(|| b.recv(&mut [0]).ok()).count();
        ensure!((30..70).contains(&received), "{received}");
        ensure!(network.harmed() == 100 - received as u64);
        Ok(())
    })
}

#[test]
fn tcp_repairs_loss_and_reordering() -> Result<()> {
    with_network(|network| {
        let server = (Network::address(1), PORT);
        let listener = inside(&network, 1, || TcpListener::bind(server))?;
        let mut sender = inside(&network, 0, || TcpStream::connect(server))?;
        let (mut receiver, _) = listener.accept()?;
        receiver.set_read_timeout(Some(TIMEOUT))?;
        let jitter = Duration::from_millis(2);
        network.set(|_, _| Link { loss_percent: 5, jitter, ..Link::default() });
        let sent: Vec<u8> = (0..=250).cycle().take(2 << 20).collect();
        let copy = sent.clone();
        thread::spawn(move || sender.write_all(&copy));
        let mut received = Vec::new();
        receiver.read_to_end(&mut received)?;
        ensure!(received == sent && network.harmed() > 0);
        Ok(())
    })
}

#[test]
fn clients_reach_members_that_are_cut_off() -> Result<()> {
    with_network(|network| {
        network.set(|_, _| Link { is_cut: true, ..Link::default() });
        let server = (Network::address(0), PORT).into();
        let refused = TcpStream::connect_timeout(&server, TIMEOUT);
        ensure!(refused.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused));
        let _listener = inside(&network, 0, || TcpListener::bind(server))?;
        TcpStream::connect_timeout(&server, TIMEOUT)?;
        let peer = inside(&network, 1, || Ok(TcpStream::connect_timeout(&server, SILENCE)))?;
        ensure!(peer.is_err_and(|error| error.kind() == ErrorKind::TimedOut));
        Ok(())
    })
}

#[test]
fn a_namespace_holds_one_network_at_a_time() -> Result<()> {
    with_network(|network| {
        ensure!(Network::new(2, 1).is_err());
        drop(network);
        Network::new(9, 1).map(drop)
    })
}
