//! Units that have kvd itself move virtual addresses.

use super::unit::{arguments, quoted};
use crate::deploy::description::Description;

/// The files of all hosts: a unit for each address.
pub(super) fn files(cluster: &Description) -> Vec<(String, String)> {
    let mut files = Vec::new();
    for host in cluster.holders() {
        for it in &cluster.virtual_addresses {
            let mut words = vec![
                "vip".to_owned(),
                format!("--address={}", it.address),
                format!("--endpoints={}", cluster.loopback()),
            ];
            words.extend(it.interface.as_ref().map(|name| format!("--interface={name}")));
            if let Some(folder) = &cluster.certificates {
                words.extend([
                    format!("--cacert={folder}/ca.crt"),
                    format!("--cert={folder}/healthcheck-client.crt"),
                    format!("--key={folder}/healthcheck-client.key"),
                ]);
            }
            let unit = format!(
                "[Unit]\n\
                 Description=Virtual address {} of kvd\n\
                 After=kvd.service\n\
                 StartLimitIntervalSec=0\n\
                 \n\
                 [Service]\n\
                 ExecStart={} {}\n\
                 Restart=always\n\
                 RestartSec=1\n\
                 \n\
                 [Install]\n\
                 WantedBy=multi-user.target\n",
                it.address,
                quoted(&cluster.program),
                arguments(&words)
            );
            files.push((format!("{}/kvd-vip-{}.service", host.name, it.address), unit));
        }
    }
    files
}
