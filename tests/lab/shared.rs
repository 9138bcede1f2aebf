//! Through one address, clients reach a certain member by its name. The connection stays encrypted from end to end.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kvd_client::{Client, Options, Tls};
use kvd_tests::tools;

use crate::network::Network;
use crate::site::{CERTIFICATES, MEMBERS, Process, Role, Site, until};

const DOMAIN: &str = "kv.test";
/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

#[test]
fn haproxy_knows_members_by_name() -> Result<()> {
    let Some(mut site) = site("haproxy")? else { return Ok(()) };
    site.start(Role::Balancer, MEMBERS)?;
    finds_members(&site)
}

#[test]
fn nginx_knows_members_by_name() -> Result<()> {
    let Some(mut site) = site("nginx")? else { return Ok(()) };
    site.start(Role::Balancer, MEMBERS)?;
    finds_members(&site)
}

#[test]
fn kvds_gateway_knows_members_by_name() -> Result<()> {
    let Some(site) = site("haproxy")? else { return Ok(()) };
    let member = |at| format!("h{at}.{DOMAIN}={}:2379", Network::address(at));
    let endpoints: Vec<String> = (0..MEMBERS).map(member).collect();
    let words = [
        tools::kvd()?.display().to_string(),
        "gateway".to_owned(),
        "start".to_owned(),
        "--listen-addr=:2379".to_owned(),
        format!("--endpoints={}", endpoints.join(",")),
    ];
    let _gateway = Process::start(&site.network, MEMBERS, &words)?;
    finds_members(&site)
}

fn site(program: &str) -> Result<Option<Site>> {
    let settings = format!(
        "certificates: {CERTIFICATES}\nbalancers:\n  program: {program}\n  domain: {DOMAIN}"
    );
    Site::new(&format!("{program}'s names"), &[program], 1, &settings)
}

/// Asks for each member by its name. It answers, and the list of members has that name as its address.
fn finds_members(site: &Site) -> Result<()> {
    for place in 0..MEMBERS {
        let host = format!("h{place}");
        let answers = || Ok(who_answers(site, &host).is_ok_and(|found| found == host));
        until(&format!("{host} answers to its name"), answers)?;
    }
    let name = who_answers(site, "h1").context("a member that was found before")?;
    ensure!(name == "h1", "{name} answers");
    Ok(())
}

/// The name of the member that answers through the balancer.
fn who_answers(site: &Site, host: &str) -> Result<String> {
    let folder = site.files(0).join("pki/etcd");
    let own = |extension: &str| folder.join(format!("healthcheck-client.{extension}"));
    let name = format!("{host}.{DOMAIN}");
    let tls = Tls::new()
        .ca_file(folder.join("ca.crt"))
        .identity_files(own("crt"), own("key"))
        .server_name(&name);
    site.network.run(move || async move {
        let url = format!("https://{}:2379", Network::address(MEMBERS));
        let options = Options::new([&url]).tls(tls).connect_timeout(TIMEOUT);
        let client = Client::lazy(options.request_timeout(TIMEOUT))?;
        let answered = client.status(&url).await?.header.unwrap_or_default().member_id;
        let members = client.member_list().await?.members;
        let member = members.iter().find(|member| member.id == answered);
        let member = member.context("an unknown member")?;
        ensure!(member.client_ur_ls == [format!("https://{name}:2379")], "{member:?}");
        Ok(member.name.clone())
    })
}
