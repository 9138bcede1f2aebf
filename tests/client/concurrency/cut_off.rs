//! Requests whose responses are lost, and a client that loses its connection.

use std::time::Duration;

use anyhow::{Context, Result};
use kvd_client::Client;
use kvd_client::concurrency::{Mutex, Session};
use kvd_kit::cluster::Forwarder;
use tokio::time::Instant;

use super::{until_keys, with_client};
use crate::client::support::{keys, patient, until_held};

/// A proxy to the client's server, and a client that uses it.
async fn through_proxy(client: &Client) -> Result<(Forwarder, Client)> {
    let server = client.endpoints().next().context("there is one")?;
    let proxy = Forwarder::start("127.0.0.1:0".parse()?, server.parse()?)?;
    let client = Client::connect(patient([proxy.address().to_string()])).await?;
    Ok((proxy, client))
}

#[tokio::test]
async fn a_lock_whose_answer_is_lost_is_had_once() -> Result<()> {
    with_client(async |direct| {
        let (proxy, client) = through_proxy(direct).await?;
        let session = Session::start(&client).await?;
        for _ in 0..3 {
            proxy.mute();
            let mutex = Mutex::new("lock");
            let locked = async {
                until_keys(direct, "lock/", 1).await?;
                // The request is executed, but its response is lost.
                proxy.cut();
                anyhow::Ok(())
            };
            let (held, locked) = tokio::join!(mutex.lock(&session), locked);
            locked?;
            let held = held?;
            let key = direct.get(held.key().clone()).await?.context("it is there")?;
            assert_eq!(key.create_revision, held.token().number());

            proxy.mute();
            let unlocked = async {
                until_keys(direct, "lock/", 0).await?;
                proxy.cut();
                anyhow::Ok(())
            };
            let (unlock, unlocked) = tokio::join!(held.unlock(), unlocked);
            unlocked?;
            unlock?;
        }
        assert_eq!(keys(direct, "lock/").await?, Vec::<String>::new());
        Ok(())
    })
    .await
}

#[tokio::test]
async fn who_is_cut_off_knows_it_before_the_others() -> Result<()> {
    with_client(async |direct| {
        let (proxy, client) = through_proxy(direct).await?;
        let session = Session::with_ttl(&client, Duration::from_secs(6)).await?;
        let held = Mutex::new("lock").lock(&session).await?;
        // Renewed at least once.
        until_held(&session, session.held_until()).await?;
        proxy.swallow();
        let gone = async {
            until_keys(direct, "lock/", 0).await?;
            anyhow::Ok(Instant::now())
        };
        let ((), (), gone) = tokio::join!(session.lost(), held.lost(), gone);
        assert!(session.held_until() <= gone?);
        assert!(!held.is_held() && !session.is_held());
        Ok(())
    })
    .await
}
