//! Members work behind proxies that pass only gRPC to their peer ports.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_tests::fault::caller::Caller;

/// Passes a connection on if it speaks HTTP/2, and otherwise refuses its request. Returns whether it refused.
fn pass_only_http2(mut caller: TcpStream, member: &str) -> io::Result<bool> {
    let mut first = [0];
    if caller.peek(&mut first)? == 0 {
        return Ok(false);
    }
    // HTTP/2 begins with `PRI`, and an upgrade with `GET`.
    if first != *b"P" {
        caller.write_all(b"HTTP/1.1 426 Upgrade Required\r\ncontent-length: 0\r\n\r\n")?;
        // Unread bytes would turn the close into a reset.
        let _until_closed = io::copy(&mut caller, &mut io::sink());
        return Ok(true);
    }
    let member = TcpStream::connect(member)?;
    let pump = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ended = to.set_nodelay(true).and_then(|()| io::copy(&mut from, &mut to));
        let _closed = to.shutdown(Shutdown::Both);
    };
    thread::scope(|scope| {
        scope.spawn(|| pump(&caller, &member));
        pump(&member, &caller);
    });
    Ok(false)
}

#[test]
fn members_replicate_and_forward_by_grpc() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 3, &[])?;
    let refused = Arc::new(AtomicU64::new(0));
    (0..3).try_for_each(|at| cluster.member(at).kill())?;
    for at in 0..3 {
        let member = cluster.member(at);
        let public = member.peer_url().trim_start_matches("http://").to_owned();
        let hidden = public.replace(":2380", ":2390");
        member.arguments_mut().retain(|flag| !flag.starts_with("--listen-peer-urls"));
        member.arguments_mut().push(format!("--listen-peer-urls=http://{hidden}"));
        let (listener, refused) = (TcpListener::bind(public)?, Arc::clone(&refused));
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let (hidden, refused) = (hidden.clone(), Arc::clone(&refused));
                thread::spawn(move || {
                    let was_refused = pass_only_http2(caller, &hidden).unwrap_or(false);
                    refused.fetch_add(was_refused.into(), Ordering::Relaxed)
                });
            }
        });
        member.spawn()?;
    }
    for (at, endpoint) in cluster.endpoints().into_iter().enumerate() {
        cluster.member(at).wait_ready()?;
        let caller = Caller::new(&[endpoint])?;
        let lease = caller.run(async |client| client.lease_grant(60, 0).await)?.id;
        caller.run(async |client| client.lease_keep_alive_once(lease).await)?;
        caller.put(&format!("k{at}"), "v")?;
        ensure!(caller.get("k0")?.is_some(), "m{at} lacks the first write");
    }
    ensure!(refused.load(Ordering::Relaxed) > 0, "no member asked for frames");
    Caller::new(&cluster.endpoints())?.ensure_same_hashes()
}
