//! Certificates as people make them with OpenSSL, and clients that use OpenSSL, against a running member.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::Program;
use kvd_kit::{programs, wait};
use kvd_tests::pki::{CLIENT, Encrypted, Pki};

fn openssl(pki: &Pki, line: &str) -> anyhow::Result<()> {
    pki.openssl(&line.split_whitespace().collect::<Vec<_>>())
}

/// Makes a client with this key and these further flags of `openssl x509`. Without extensions, it is of version 1.
fn client(pki: &Pki, name: &str, key: &str, flags: &str) -> anyhow::Result<()> {
    openssl(
        pki,
        &format!("req -newkey {key} -nodes -keyout {name}.key -out {name}.csr -subj /CN={name}"),
    )?;
    openssl(
        pki,
        &format!(
            "x509 -req -in {name}.csr -CA ca.crt -CAkey ca.key -days 99 -out {name}.crt {flags}"
        ),
    )
}

/// The answer of curl, with its errors.
fn health(pki: &Pki, url: &str, client: &str, flags: &[&str]) -> anyhow::Result<String> {
    let mut curl = programs::command(programs::find("curl")?);
    curl.args([
        "-sS",
        "--cacert",
        "ca.crt",
        "--cert",
        &format!("{client}.crt"),
        "--key",
        &format!("{client}.key"),
    ]);
    let output =
        curl.args(flags).arg(format!("{url}/health")).current_dir(pki.folder()).output()?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

fn kvctl(member: &Encrypted, client: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = member.ctl(&programs::kvctl()?, client, arguments)?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[test]
fn weak_certificates_work_and_are_reported() -> anyhow::Result<()> {
    let member = Encrypted::start(&Program::kvd()?, 1, &[])?;
    let (pki, url) = (&member.pki, &member.cluster.endpoints()[0]);
    fs::write(pki.file("marked.ext"), "basicConstraints=critical,CA:TRUE")?;
    let ec = "ec -pkeyopt ec_paramgen_curve:P-256";
    for (name, key, flags, fault) in [
        ("bare", ec, "", None),
        ("short", "rsa:1024", "", Some("has an RSA key of 1024 bits")),
        ("marked", ec, "-extfile marked.ext", Some("is marked as a CA")),
        ("negative", ec, "-set_serial -5", Some("has a negative serial number")),
    ] {
        client(pki, name, key, flags)?;
        let answer = health(pki, url, name, &["--ciphers", "DEFAULT@SECLEVEL=1"])?;
        ensure!(answer.contains("true") || name == "short", "{name}: {answer}");
        ensure!(kvctl(&member, name, &["put", "a", "1"])? == "OK\n", "{name}");
        let expected = format!("the certificate of {name} {}", fault.unwrap_or_default());
        let findings = kvctl(&member, CLIENT, &["doctor"])?;
        ensure!(findings.contains(&expected) == fault.is_some(), "{name}: {findings}");
        fault.map(|_| member.cluster.members()[0].wait_log(&expected)).transpose()?;
    }
    Ok(())
}

#[test]
fn a_members_own_weak_key_is_reported_until_it_is_replaced() -> anyhow::Result<()> {
    let member = Encrypted::start(&Program::kvd()?, 1, &[])?;
    for (bits, is_weak) in [(1536, true), (2084, false)] {
        client(&member.pki, "node", &format!("rsa:{bits}"), "-extfile server.ext")?;
        for end in ["key", "crt"] {
            fs::rename(
                member.pki.file(&format!("node.{end}")),
                member.pki.file(&format!("server.{end}")),
            )?;
        }
        wait::until("doctor sees the new files", || {
            let findings = kvctl(&member, CLIENT, &["doctor"])?;
            Ok(findings.contains("whole cluster")
                && findings.contains("node has an RSA key of") == is_weak)
        })?;
    }
    Ok(())
}

#[test]
fn both_ends_name_the_cause_that_an_alert_lacks() -> anyhow::Result<()> {
    let member = Encrypted::start(&Program::kvd()?, 1, &[])?;
    fs::write(member.pki.file("odd.ext"), "1.3.6.1.4.1.32473.1=critical,ASN1:NULL")?;
    let ec = "ec -pkeyopt ec_paramgen_curve:P-256";
    for (name, flags, cause) in [
        ("old", "-sha1", "(old) is signed with SHA-1"),
        ("odd", "-extfile odd.ext", "(odd) has the critical extension 1.3.6.1.4.1.32473.1"),
    ] {
        client(&member.pki, name, ec, flags)?;
        // The log has one line a second for a cause. On a busy machine, the timeout may end kvctl before it is refused.
        wait::until("both ends name the cause", || {
            let said = kvctl(
                &member,
                name,
                &["--dial-timeout=700ms", "--command-timeout=700ms", "get", "a"],
            )?;
            Ok(said.contains(cause)
                && member.cluster.members()[0].log().iter().any(|line| line.contains(cause)))
        })
        .context(cause)?;
    }
    Ok(())
}

#[test]
fn a_port_with_both_schemes_serves_every_kind_of_hello() -> anyhow::Result<()> {
    let mut member = Encrypted::start(&Program::kvd()?, 1, &[])?;
    let url = member.cluster.endpoints().remove(0);
    let plain = url.replace("https", "http");
    member.cluster.member(0).arguments_mut().push(format!("--listen-client-urls={plain},{url}"));
    member.cluster.member(0).restart()?;
    for url in [&plain, &url] {
        ensure!(health(&member.pki, url, CLIENT, &[])?.contains("true"), "{url}");
        ensure!(
            kvctl(&member, CLIENT, &[&format!("--endpoints={url}"), "put", "a", "1"])? == "OK\n",
            "{url}"
        );
    }
    let refused = kvctl(&member, "", &["--command-timeout=1s", "get", "a"])?;
    ensure!(refused.contains("Error"), "TLS still needs a certificate: {refused}");
    fs::write(member.pki.file("request"), "GET /health HTTP/1.0\r\n\r\n")?;
    // With X448 first, the member must ask for another hello.
    for flags in ["-tls1_2 -groups P-384", "-groups P-384", "-groups X448:P-521", "-groups X25519"]
    {
        let mut client = programs::command(programs::find("openssl")?);
        client.args([
            "s_client",
            "-quiet",
            "-servername",
            "store.test:2379",
            "-connect",
            &plain["http://".len()..],
        ]);
        client
            .args(["-cert", &format!("{CLIENT}.crt"), "-key", &format!("{CLIENT}.key")])
            .args(flags.split(' '));
        let request = Stdio::from(fs::File::open(member.pki.file("request"))?);
        let output = client.current_dir(member.pki.folder()).stdin(request).output()?;
        ensure!(
            String::from_utf8_lossy(&output.stdout).contains("\"true\""),
            "{flags}: {output:?}"
        );
    }
    Ok(())
}
