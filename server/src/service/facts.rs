//! Completes a member's facts with its status and its host.

use kvd_config::Config;
use kvd_member::node::Node;
use kvd_proto::members::{FactsReply, Setup};

use super::convert::maintenance::status_response;

/// The way in which a member is installed.
#[derive(Debug, Default)]
pub struct Host {
    data_dir: String,
    setup: Setup,
}

impl Host {
    /// The installation of this process.
    pub(crate) fn of(config: &Config) -> Self {
        let variable = |name| std::env::var(name).ok();
        // Neither of them names itself, so their conventions decide: the chart's variables, and kubeadm's files.
        let is_chart = variable("POD_NAME").as_ref() == Some(&config.name)
            && variable("INITIAL_CLUSTER").is_some();
        let is_kubeadm = config.changed.iter().any(|it| it.ends_with("pki/etcd/server.crt"));
        let setup = match (is_chart, is_kubeadm && variable("INVOCATION_ID").is_none()) {
            (true, _) => Setup::Helm,
            (false, true) => Setup::Kubeadm,
            (false, false) => Setup::Systemd,
        };
        let data_dir = std::path::absolute(&config.data_dir).unwrap_or_default();
        Self { data_dir: data_dir.to_string_lossy().into_owned(), setup }
    }

    /// The facts of the member on this host.
    pub(super) fn facts(&self, node: &Node) -> FactsReply {
        FactsReply {
            status: Some(status_response(&node.status())),
            roster: kvd_backup::roster(node.journal().view().members()).into_iter().collect(),
            data_dir: self.data_dir.clone(),
            setup: self.setup.into(),
            ..node.facts().gather()
        }
    }
}
