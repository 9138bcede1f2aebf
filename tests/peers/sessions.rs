//! A real etcd has no request ids.

use anyhow::{Context as _, ensure};
use kvd_kit::cluster::{Cluster, Program};
use kvd_proto::session::OpenRequest;
use kvd_proto::session::sessions_client::SessionsClient;
use tonic::Code;
use tonic::transport::Channel;

/// A client recognises by this error that a server has no request ids.
#[tokio::test]
async fn etcd_has_no_sessions() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Program::etcd()?, 1, &[])?;
    let channel = Channel::from_shared(cluster.endpoints().remove(0))?.connect().await?;
    let error = SessionsClient::new(channel).open(OpenRequest {}).await.err();
    let error = error.context("a real etcd opened a session")?;
    ensure!(error.code() == Code::Unimplemented, "{error:?}");
    Ok(())
}
