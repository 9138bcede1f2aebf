//! The Debian package follows the policy, and an upgrade restarts the member only if that is safe.
//!
//! dpkg works in an overlay of this machine's root, in which a script takes the place of `systemctl`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kvd_cluster::{Plan, start_cluster};
use kvd_kit::cluster::loopback_network;
use kvd_kit::{programs, wait};
use kvd_tests::pki::Pki;

use super::{VERSION, run, tool};

/// Says that the service runs, and records every call.
const SYSTEMCTL: &str =
    "#!/bin/sh\necho \"$*\" >>/calls\ncase $* in *is-enabled*) echo enabled ;; esac\n";

pub(super) fn check(packages: &Path) -> Result<()> {
    let architecture = run(tool("dpkg")?.arg("--print-architecture"))?;
    let package = packages.join(format!("kvd_{VERSION}_{}.deb", architecture.trim()));
    let fields = ["Package", "Version", "Architecture"];
    let fields = run(tool("dpkg-deb")?.arg("--field").arg(&package).args(fields))?;
    assert_eq!(fields, format!("Package: kvd\nVersion: {VERSION}\nArchitecture: {architecture}"));
    run(tool("lintian")?.args(["--fail-on", "error,warning"]).arg(&package))?;

    let host = Host::new(&package)?;
    host.shell("dpkg --install --force-confnew /kvd.deb")?;
    // systemd also verifies that the service's program exists.
    host.shell("systemd-analyze verify --man=no /usr/lib/systemd/system/kvd.service")?;
    host.shell(
        "cd /tmp; echo 'members: [{name: m1, address: 10.0.0.1}]' >c.yaml; kvctl tls init --output=files c.yaml
         mkdir -p /etc/kvd; cp -r files/m1/pki /etc/kvd
         reads() { setpriv --reuid=kvd --regid=kvd --clear-groups cat /etc/kvd/pki/$1 >/dev/null; }
         if reads etcd/server.key; then exit 1; fi
         $(sed -n 's/^ExecStartPre=[-+]*//p' /usr/lib/systemd/system/kvd.service)
         reads etcd/server.key; reads etcd/peer.key; reads etcd/ca.crt
         if reads apiserver-etcd-client.key; then exit 1; fi",
    )?;
    upgrades(&host)?;
    host.shell(
        "echo '# changed' >>/etc/default/kvd; dpkg --remove kvd; test -e /etc/default/kvd
         grep 'stop kvd.service' /calls
         dpkg --purge kvd; test ! -e /etc/default/kvd; test -d /var/lib/kvd",
    )
    .map(drop)
}

fn upgrades(host: &Host) -> Result<()> {
    let network = loopback_network();
    let addresses = (1..=3).map(|at| format!("{network}{at}").parse());
    let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
    let (pki, data) = (Pki::new(&addresses)?, tempfile::tempdir()?);
    let mut plans = Vec::new();
    for address in addresses {
        let (name, url) = (address.to_string(), |port| format!("https://{address}:{port}"));
        let (program, data_dir) = (programs::command(programs::kvd()?), data.path().join(&name));
        let mut plan = Plan::new(program, name, data_dir, url(2379), url(2380));
        plan.arguments.extend(pki.flags());
        plans.push(plan);
    }
    let mut members = start_cluster(plans)?;
    run(tool("cp")?.arg("-r").arg(pki.folder()).arg(host.root.join("my pki")))?;
    let url = members[0].client_url().to_owned();

    // A shell would run two commands here, and miss the values of two variables.
    let variables = format!(
        "ETCD_NAME=a touch /executed\nETCD_CORS=$(touch /executed)\n#ETCD_KEY_FILE=/none\n\
         ETCD_ADVERTISE_CLIENT_URLS=http://{network}9:2379\n  ETCD_ADVERTISE_CLIENT_URLS = \\\n{url}\n\
         ETCD_CERT_FILE=/my pki/server.crt\nETCD_KEY_FILE=\"/my pki/server.key\"\n\
         KVD_TRUSTED_CA_FILE='/my pki/ca.crt'\n"
    );
    let file = format!(
        "advertise-client-urls: {url} # own\npeer-transport-security:\n  trusted-ca-file: /none\n\
         client-transport-security:\n  cert-file: '/my pki/server.crt'\n  key-file: /my pki/server.key\n  \
         trusted-ca-file: \"/my pki/ca.crt\"\n"
    );
    fs::write(host.root.join("kvd.yaml"), file)?;
    host.shell(&format!(
        "kvctl context add own --endpoints={url} --cacert='/my pki/ca.crt' \
         --cert='/my pki/peer.crt' --key='/my pki/peer.key'"
    ))?;
    for settings in [&variables, "ETCD_CONFIG_FILE=/kvd.yaml\n", "KVCTL_CONTEXT=own\n"] {
        fs::write(host.root.join("etc/default/kvd"), settings)?;
        wait::ok("the member is restarted", || {
            let said = host.configure()?;
            ensure!(host.has_restarted()?, "{settings}: {said}");
            Ok(())
        })?;
    }
    ensure!(!host.root.join("executed").exists(), "the settings ran as a script");

    fs::write(host.root.join("etc/default/kvd"), variables)?;
    host.script("usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n")?;
    host.configure()?;
    ensure!(!host.has_restarted()?, "policy-rc.d was ignored");
    fs::remove_file(host.root.join("usr/sbin/policy-rc.d"))?;

    members[2].kill()?;
    let said = host.configure()?;
    ensure!(!host.has_restarted()? && said.contains(members[2].client_url()), "{said}");
    Ok(())
}

/// The overlay. Its changes are in memory, and end with this process's mounts.
struct Host {
    root: PathBuf,
    directory: tempfile::TempDir,
}

impl Host {
    fn new(package: &Path) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let host = Self { root: directory.path().join("root"), directory };
        let mount = "mount -t tmpfs none \"$0\"; cd \"$0\"; mkdir upper work root
            mount -t overlay none -o lowerdir=/,upperdir=upper,workdir=work root
            mount -t proc none root/proc; mount -t tmpfs none root/dev; mknod -m 666 root/dev/null c 1 3
            mkdir -p root/run/systemd/system; rm -f root/usr/sbin/policy-rc.d";
        run(tool("sh")?.args(["-ec", mount]).arg(host.directory.path()))?;
        fs::copy(package, host.root.join("kvd.deb"))?;
        host.script("usr/bin/systemctl", SYSTEMCTL)?;
        Ok(host)
    }

    fn script(&self, path: &str, text: &str) -> Result<()> {
        fs::write(self.root.join(path), text)?;
        Ok(fs::set_permissions(self.root.join(path), fs::Permissions::from_mode(0o755))?)
    }

    /// Returns both outputs of a script.
    fn shell(&self, script: &str) -> Result<String> {
        let mut chroot = tool("chroot")?;
        chroot.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("HOME", "/operator");
        run(chroot.arg(&self.root).args(["sh", "-ec", &format!("exec 2>&1\n{script}")]))
    }

    /// The last step of an upgrade.
    fn configure(&self) -> Result<String> {
        self.shell(
            ": >/calls; DPKG_MAINTSCRIPT_PACKAGE=kvd /var/lib/dpkg/info/kvd.postinst configure 0.1.0",
        )
    }

    fn has_restarted(&self) -> Result<bool> {
        Ok(fs::read_to_string(self.root.join("calls"))?.contains("restart kvd.service"))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // If this fails, only an empty directory is left when the process ends.
        let _unmounted =
            tool("umount").and_then(|mut it| run(it.arg("-l").arg(self.directory.path())));
    }
}
