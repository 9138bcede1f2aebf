//! Installers of etcd work if only the program or the image is changed. `server/docs/installers.md` lists them.
//!
//! Each module repeats what one installer does to its members, after the installer's source. Apart from kubeadm, the
//! installers themselves do not run. etcd's own tools stand in for the Go libraries that an installer links.

mod bitnami;
mod k0s;
mod kubeadm;
mod kubespray;
mod operator;
mod rke2;
mod site;
mod talos;

use anyhow::{Context as _, Result};

use self::site::Site;

/// The steps of an installer. A step that starts a member returns when the installer takes the member for ready.
trait Installer {
    /// Founds a cluster on host 1.
    fn create(&mut self, site: &mut Site) -> Result<()>;
    /// Adds a host with an empty data directory as a voter.
    fn join(&mut self, site: &mut Site, host: usize) -> Result<()>;
    /// Starts a stopped member. It does not wait, because the quorum may be down.
    fn restart(&mut self, site: &mut Site, host: usize) -> Result<()>;
    /// Saves a snapshot of host 1.
    fn back_up(&mut self, site: &mut Site, file: &str) -> Result<()>;
    /// Founds a cluster on host 1 from a snapshot. All members are stopped, and their data directories are empty.
    fn restore(&mut self, site: &mut Site, file: &str) -> Result<()>;
}

/// Takes a cluster through all steps, and checks its members and its data after each one.
fn exercise(site: &mut Site, installer: &mut impl Installer) -> Result<()> {
    steps(site, installer).with_context(|| site.logs())
}

fn steps(site: &mut Site, installer: &mut impl Installer) -> Result<()> {
    installer.create(site).context("create")?;
    site.put("created")?;
    for host in 2..=3 {
        installer.join(site, host).context("join")?;
    }
    site.expect(3, "created")?;

    site.stop(2)?;
    site.put("restarted")?;
    installer.restart(site, 2).context("restart")?;
    site.expect(3, "restarted")?;
    site.kill_all();
    for host in 1..=3 {
        installer.restart(site, host).context("restart after a power cut")?;
    }
    site.expect(3, "restarted")?;

    let file = site.path("backup.db");
    installer.back_up(site, &file).context("back up")?;
    site.put("lost")?;
    site.kill_all();
    (1..=3).try_for_each(|host| site.empty_data_dir(host))?;
    installer.restore(site, &file).context("restore")?;
    site.expect(1, "restarted")?;
    site.stop(1)?;
    installer.restart(site, 1).context("restart after the restore")?;
    site.put("restored")?;
    installer.join(site, 2).context("join after the restore")?;
    site.expect(2, "restored")
}
