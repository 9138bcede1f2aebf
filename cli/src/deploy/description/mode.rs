//! How clients reach a certain member through the balancers.

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use super::{Description, Program, is_name};

/// The common name in the certificate with which balancers connect to members in the mode `path`.
pub(crate) const GATEWAY: &str = "kvd-gateway";

/// Where a member's name stands in the balancers' address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mode {
    Path,
    Subdomain,
}

impl Description {
    /// The name of the balancers.
    pub(crate) fn domain(&self) -> Option<&String> {
        self.balancers.as_ref()?.domain.as_ref()
    }

    /// `None` if balancers lead only to any member.
    pub(crate) fn mode(&self) -> Option<Mode> {
        self.balancers.as_ref()?.mode.or(self.domain().map(|_| Mode::Subdomain))
    }

    /// The domain in which each member has a name.
    pub(crate) fn domain_of_members(&self) -> Option<&String> {
        self.domain().filter(|_| self.mode() == Some(Mode::Subdomain))
    }

    /// The host name by which clients reach a certain member through the balancers.
    pub(crate) fn name_in_domain(&self, member: &str) -> Option<String> {
        Some(format!("{member}.{}", self.domain_of_members()?))
    }

    /// The flags that tell members of the mode.
    pub(super) fn mode_flags(&self) -> Vec<String> {
        let (mode, detail) = match (self.mode(), self.domain()) {
            (Some(Mode::Path), _) => ("path", format!("--trusted-proxies={GATEWAY}")),
            (_, Some(domain)) => ("subdomain", format!("--shared-domain={domain}:{}", self.port())),
            _ => return Vec::new(),
        };
        vec![format!("--high-availability-mode={mode}"), detail]
    }

    pub(super) fn check_mode(&self) -> Result<()> {
        let (Some(balancers), Some(mode)) = (&self.balancers, self.mode()) else { return Ok(()) };
        if let Some(domain) = self.domain().filter(|domain| !is_name(domain)) {
            bail!("{domain:?} is not a domain");
        }
        let Some(folder) = &self.certificates else {
            bail!("a mode or a domain needs certificates");
        };
        let checks_clients = |flag: &String| {
            flag.contains("client-crl-file") || flag.contains("client-cert-allowed")
        };
        let reason = match mode {
            Mode::Path if self.flags.iter().any(checks_clients) => {
                "in the mode path, members do not see the certificates of clients, so their flags cannot check these"
            }
            Mode::Path if balancers.program != Program::Haproxy => "the mode path needs haproxy",
            Mode::Path if folder.contains('\'') => {
                "haproxy cannot read a folder of certificates with a quote in its name"
            }
            Mode::Subdomain if self.store().uses_ipvs() => {
                "ipvs reads no names, so it takes no domain"
            }
            Mode::Subdomain if self.domain().is_none() => "the mode subdomain needs a domain",
            _ => return Ok(()),
        };
        bail!(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(balancers: &str) -> Result<Description> {
        Description::parse(&format!(
            "members: [{{name: a, address: 10.0.0.1}}]\ncertificates: /pki\nport: 6443\n\
             balancers: {{hosts: [{{name: lb, address: 10.0.0.9}}], {balancers}}}"
        ))
    }

    #[test]
    fn a_domain_alone_means_subdomains() {
        let flags = described("program: nginx, domain: kv.example").unwrap().mode_flags();
        assert_eq!(
            flags,
            ["--high-availability-mode=subdomain", "--shared-domain=kv.example:6443"]
        );
    }

    #[test]
    fn a_mode_that_the_program_lacks_is_refused() {
        let error = |balancers| described(balancers).unwrap_err().to_string();
        assert!(error("program: nginx, mode: path").contains("needs haproxy"));
        assert!(error("program: nginx, mode: subdomain").contains("needs a domain"));
        assert!(error("program: ipvs, domain: kv.example").contains("no names"));
    }
}
