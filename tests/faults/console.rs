//! The pages of the console, as three real members serve them. The tier `peers` uses them in a browser.

use anyhow::{Result, ensure};
use kvd_client::proto::etcdserverpb::PutRequest;
use kvd_client::{Client, Options};
use kvd_kit::cluster::{Cluster, Program};
use kvd_kit::wait;
use kvd_tests::auth::guarded;
use kvd_tests::http::{ask, ask_with};
use tokio::runtime::Runtime;

/// Writes keys with their values and leases. A lease is granted at its first use.
fn fill(cluster: &Cluster, all: &[(&[u8], &[u8], i64)]) -> Result<()> {
    Runtime::new()?.block_on(async {
        let client = Client::connect(Options::new(cluster.endpoints())).await?;
        for (at, (key, value, lease)) in all.iter().copied().enumerate() {
            if lease != 0 && all[..at].iter().all(|earlier| earlier.2 != lease) {
                client.lease_grant(3600, lease).await?;
            }
            let (key, value) = (key.to_vec().into(), value.to_vec().into());
            client.put_request(PutRequest { key, value, lease, ..PutRequest::default() }).await?;
        }
        Ok(())
    })
}

/// Waits until a page has these texts in this order, and returns it.
fn page(url: &str, path: &str, texts: &[&str]) -> Result<String> {
    wait::ok(path, || {
        let answer = ask(url, "GET", &format!("/console/{path}"), "")?;
        let page = answer.body.replace("&#x2f;", "/");
        let rest = texts.iter().try_fold(page.as_str(), |rest, it| Some(rest.split_once(it)?.1));
        ensure!(answer.status == 200 && rest.is_some(), "{texts:?} are not in {page}");
        Ok(page)
    })
}

#[test]
fn screens_show_the_cluster_also_without_a_quorum() -> Result<()> {
    let mut cluster = Cluster::start(&Program::kvd()?, 3, &[])?;
    let large = vec![b'x'; 1 << 20];
    let keys: [(&[u8], &[u8], i64); 8] = [
        (b"/app/a", br#"{"n":1}"#, 0),
        (b"/app/a", br#"{"n":2}"#, 0),
        (b"/app/<img onerror=x>", b"</pre><script>", 0),
        (b"/app/\xff", b"\xfe", 0),
        (b"/app/large", &large, 0),
        (b"/registry/secrets/a/b", b"swordfish", 0),
        (b"/lock/2b", b"", 0x2b),
        (b"/lock/1a", b"", 0x1a),
    ];
    fill(&cluster, &keys)?;
    let url = &cluster.endpoints()[0];
    page(url, "", &["3 of 3 voters answer", "m0", "m1", "m2", "Leaders"])?;
    page(url, "load?over=3600", &["% of the writes", "<svg", "Prefixes over time", "/app/"])?;
    let tree = page(url, "keys?prefix=/app/", &["&lt;img onerror=x&gt;", "large", "\\xff"])?;
    ensure!(!tree.contains("<img onerror"));
    ensure!(!page(url, "keys?prefix=/app/&at=2", &["at revision 2"])?.contains("large<"));
    page(url, "key?key=/app/a", &["<del>  &quot;n&quot;: 1", "<ins>  &quot;n&quot;: 2"])?;
    page(url, "key?key=/app/%3Cimg+onerror%3Dx%3E", &["&lt;/pre&gt;&lt;script&gt;"])?;
    page(url, "key?key=/app/%FF", &["00000000  fe"])?;
    page(url, "key?key=/app/large", &["Only the beginning"])?;
    ensure!(!page(url, "key?key=/registry/secrets/a/b", &["is hidden"])?.contains("swordfish"));
    page(url, "key?key=/registry/secrets/a/b&reveal=1", &["swordfish"])?;
    page(url, "leases", &["/lock", "holds", "2b<", "waits", "1a<"])?;

    cluster.member(1).kill()?;
    cluster.member(2).kill()?;
    page(url, "", &["has no quorum", "No quorum: 1 of 3"])?;
    page(url, "load", &["has no quorum", "are not counted"])?;
    page(url, "keys?prefix=/app/", &["has no quorum", "large"])?;
    page(url, "key?key=/app/a", &["has no quorum", "History"])?;
    page(url, "leases", &["has no quorum", "holds"])?;
    Ok(())
}

#[test]
fn watching_the_cluster_and_its_load_is_no_load() -> Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    let url = &cluster.endpoints()[0];
    wait::until("no request is counted", || {
        page(url, "", &["Healthy"])?;
        page(url, "load", &[])?;
        Ok(page(url, "load", &[])?.contains("No requests in the last"))
    })
}

#[test]
fn a_user_sees_only_its_own_keys_and_another_site_nothing() -> Result<()> {
    let cluster = Cluster::start(&Program::kvd()?, 1, &[])?;
    fill(&cluster, &[(b"f/FOREIGN", b"FOREIGN", 0), (b"f/FOREIGN/7", b"FOREIGN", 7)])?;
    fill(&cluster, &[(b"b", b"FOREIGN", 0)])?;
    guarded(&cluster)?;
    let url = &cluster.endpoints()[0];
    ensure!(ask(url, "POST", "/console/login", "name=alice&password=b")?.status == 400);
    let log_in = |form: &str| {
        let answer = ask(url, "POST", "/console/login", form)?;
        ensure!(answer.status == 200 && answer.header("set-cookie").is_none(), "{answer:?}");
        Ok(format!("Bearer {}", answer.body))
    };
    let (alice, root) = (log_in("name=alice&password=a")?, log_in("name=root&password=r")?);
    let get = |token: &str, path: &str| {
        ask_with(url, "GET", &format!("/console/{path}"), &[("authorization", token)], "")
    };
    for path in ["keys?prefix=f/", "keys?prefix=f/&at=2", "key?key=b", "leases", "load?over=3600"] {
        ensure!(get(&root, path)?.body.contains("FOREIGN"), "{path}");
        ensure!(!get(&alice, path)?.body.contains("FOREIGN"), "{path}");
        let anonymous = get("Bearer none", path)?.body;
        ensure!(anonymous.contains("Log in") && !anonymous.contains("FOREIGN"), "{path}");
    }
    ensure!(get(&alice, "keys")?.body.contains("key?key=a"));
    ensure!(get(&alice, "key?key=a")?.body.contains("<code>1</code>"));

    let headers = [("authorization", root.as_str()), ("origin", "http://127.0.0.1:1")];
    let foreign = ask_with(url, "GET", "/console/key?key=b", &headers, "")?;
    ensure!(foreign.status == 403 && foreign.header("access-control-allow-origin").is_none());
    ensure!(foreign.header("content-security-policy").is_some(), "{foreign:?}");
    Ok(())
}
