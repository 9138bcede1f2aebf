//! The folder of the authority, and the files that it gives to members and clients.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use kvd_tls::issue::{Authority, IssueError, Issued, Order};
use kvd_tls::{Certificate, Source, date, now};

use crate::deploy::description::AUTHORITY;
use crate::failure::Failure;

/// How many days readers of a revocation list may use it. Members use theirs until it is replaced.
const LIST_DAYS: u32 = 3650;

/// An authority with its folder.
pub(super) struct Vault {
    output: PathBuf,
    authority: Authority,
    /// While the authority is being replaced: the old one's certificate, and the new one's as signed by the old one.
    previous: Option<(String, String)>,
    /// The files that were written.
    written: Vec<PathBuf>,
}

impl Vault {
    /// Makes an authority.
    pub(super) fn create(output: &Path, days: i32) -> Result<Self, Failure> {
        let key = output.join(AUTHORITY).join("ca.key");
        if key.exists() {
            return Err(Failure::error(format!(
                "{}: there is a CA already; `kvctl tls rotate` replaces its certificates",
                key.display()
            )));
        }
        let authority = Authority::create(&name(), days).map_err(impossible)?;
        let written = Vec::new();
        let mut vault = Self { output: output.to_owned(), authority, previous: None, written };
        vault.keep()?;
        vault.write_revoked(BTreeSet::new())?;
        Ok(vault)
    }

    /// Opens the authority in a folder that [`Self::create`] has filled.
    pub(super) fn open(output: &Path) -> Result<Self, Failure> {
        let read = |name: &str| {
            let path = output.join(AUTHORITY).join(name);
            fs::read_to_string(&path).map_err(|error| failed(&path, &error))
        };
        let issued = Issued { certificate: read("ca.crt")?, key: read("ca.key")? };
        let authority = Authority::open(issued).map_err(impossible)?;
        let previous = read("previous.crt").ok().zip(read("bridge.crt").ok());
        Ok(Self { output: output.to_owned(), authority, previous, written: Vec::new() })
    }

    /// Replaces the authority. Until [`Self::forget_previous`], all files work with both.
    pub(super) fn replace(&mut self, days: i32) -> Result<(), Failure> {
        if self.previous.is_some() {
            return Err(Failure::error(
                "the CA was replaced before, and the old one is still valid: bring all files to all members, \
                 then run `kvctl tls rotate` without --ca",
            ));
        }
        let (next, bridge) = self.authority.succeed(&name(), days).map_err(impossible)?;
        let old = std::mem::replace(&mut self.authority, next);
        self.write(&format!("{AUTHORITY}/previous.key"), &old.own().key, true)?;
        let old = old.own().certificate.clone();
        self.write(&format!("{AUTHORITY}/previous.crt"), &old, false)?;
        self.write(&format!("{AUTHORITY}/bridge.crt"), &bridge, false)?;
        self.previous = Some((old, bridge));
        self.keep()
    }

    /// Fails if the authority has expired, because no member would accept what it signs.
    pub(super) fn ensure_valid(&self) -> Result<(), Failure> {
        let own = Source::Text(self.authority.own().certificate.as_bytes().into());
        let own = Certificate::read(&own).map_err(|error| Failure::error(error.to_string()))?;
        match own.first().filter(|own| own.not_after < now()) {
            Some(own) => Err(Failure::error(format!(
                "the CA expired at {}: replace it with `kvctl tls rotate --ca`",
                date(own.not_after)
            ))),
            None => Ok(()),
        }
    }

    /// Ends the time in which two authorities are valid.
    pub(super) fn forget_previous(&mut self) -> Result<(), Failure> {
        if self.previous.take().is_some() {
            for name in ["previous.crt", "bridge.crt", "previous.key"] {
                let path = self.output.join(AUTHORITY).join(name);
                if path.exists() {
                    fs::remove_file(&path).map_err(|error| failed(&path, &error))?;
                }
            }
        }
        Ok(())
    }

    /// Makes a certificate with a new key, in `<path>.crt` and `<path>.key`.
    pub(super) fn issue(&mut self, path: &str, order: &Order) -> Result<(), Failure> {
        let issued = self.authority.issue(order).map_err(impossible)?;
        let bridge = self.previous.as_ref().map_or("", |(_, bridge)| bridge);
        let certificate = format!("{}{bridge}", issued.certificate);
        self.write(&format!("{path}.key"), &issued.key, true)?;
        self.write(&format!("{path}.crt"), &certificate, false)
    }

    /// Writes what every host needs to check others: the authorities and the revocation list.
    pub(super) fn share(&mut self, folder: &str) -> Result<(), Failure> {
        let previous = self.previous.as_ref().map_or("", |(previous, _)| previous);
        let authorities = format!("{}{previous}", self.authority.own().certificate);
        self.write(&format!("{folder}/ca.crt"), &authorities, false)?;
        let list = self.list();
        let list = fs::read_to_string(&list).map_err(|error| failed(&list, &error))?;
        self.write(&format!("{folder}/revoked.crl"), &list, false)
    }

    /// Adds certificates to the revocation list, in the authority's folder and in those of all hosts.
    pub(super) fn revoke(&mut self, certificates: &[PathBuf]) -> Result<(), Failure> {
        let unusable = |error: kvd_tls::FileError| Failure::error(error.to_string());
        let mut serials = Source::File(self.list()).revoked().map_err(unusable)?;
        for path in certificates {
            let read = Certificate::read(&Source::File(path.clone())).map_err(unusable)?;
            serials.extend(read.into_iter().take(1).map(|certificate| certificate.serial));
        }
        let text = self.write_revoked(serials)?;
        let hosts = fs::read_dir(&self.output).map_err(|error| failed(&self.output, &error))?;
        let lists = hosts.flatten().map(|host| host.path().join("pki/etcd/revoked.crl"));
        for path in lists.filter(|path| path.exists()).collect::<Vec<_>>() {
            self.replace_file(path, &text, false)?;
        }
        Ok(())
    }

    /// The written files, a line each.
    pub(super) fn written(&self) -> String {
        self.written.iter().map(|path| format!("{}\n", path.display())).collect()
    }

    fn list(&self) -> PathBuf {
        self.output.join(AUTHORITY).join("revoked.crl")
    }

    /// Writes the authority's revocation list, and returns it.
    fn write_revoked(&mut self, serials: BTreeSet<Vec<u8>>) -> Result<String, Failure> {
        let mut list = self.authority.revoke(serials.clone(), LIST_DAYS).map_err(impossible)?;
        // OpenSSL applies a list only to the certificates of its signer, so the old authority signs one, too.
        let path = self.output.join(AUTHORITY).join("previous.key");
        let key = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            read => Some(read.map_err(|error| failed(&path, &error))?),
        };
        if let (Some((certificate, _)), Some(key)) = (self.previous.clone(), key) {
            let old = Authority::open(Issued { certificate, key }).map_err(impossible)?;
            list.push_str(&old.revoke(serials, LIST_DAYS).map_err(impossible)?);
        }
        self.write(&format!("{AUTHORITY}/revoked.crl"), &list, false)?;
        Ok(list)
    }

    /// Writes the authority's own files.
    fn keep(&mut self) -> Result<(), Failure> {
        let own = self.authority.own().clone();
        self.write(&format!("{AUTHORITY}/ca.key"), &own.key, true)?;
        self.write(&format!("{AUTHORITY}/ca.crt"), &own.certificate, false)
    }

    fn write(&mut self, name: &str, text: &str, is_secret: bool) -> Result<(), Failure> {
        self.replace_file(self.output.join(name), text, is_secret)
    }

    /// Replaces a file at once, because a member may be reading it.
    fn replace_file(&mut self, path: PathBuf, text: &str, is_secret: bool) -> Result<(), Failure> {
        let next = path.with_extension("new");
        let mode = if is_secret { 0o600 } else { 0o644 };
        let written = || {
            let folder = path.parent().unwrap_or(&self.output);
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            if next.exists() {
                fs::remove_file(&next)?;
            }
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(mode).open(&next)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&next, &path)
        };
        written().map_err(|error| failed(&path, &error))?;
        self.written.push(path);
        Ok(())
    }
}

/// Returns the name of a new authority. It contains the time, so that messages distinguish old and new authorities.
fn name() -> String {
    format!("kvd-ca of {}", date(now()))
}

fn failed(path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(format!("{}: {error}", path.display()))
}

fn impossible(error: IssueError) -> Failure {
    Failure::error(format!("a certificate cannot be made: {error}"))
}
