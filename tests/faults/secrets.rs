//! Snapshots and backups are private, and do not have the secret that signs tokens.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::{programs, wait};
use kvd_tests::auth::{guarded, run_all};
use kvd_tests::snapshot::{restore, run};
use kvd_tests::tokens::Token;

fn flags(more: &[&str]) -> Vec<String> {
    ["--bcrypt-cost=4"].iter().chain(more).map(|flag| (*flag).to_owned()).collect()
}

fn is_private(path: &Path) -> Result<bool> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o077 == 0)
}

#[test]
fn a_restored_cluster_has_a_secret_of_its_own() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags(&[]))?;
    guarded(&cluster)?;
    let original = cluster.endpoints().remove(0);
    let old = Token::of_root(&original, "r")?;
    let folder = memory_folder()?;
    let file = format!("{}/snapshot.db", folder.path().display());
    // The remains of an earlier attempt must not pass their mode on.
    fs::write(format!("{file}.part"), "")?;
    fs::set_permissions(format!("{file}.part"), Permissions::from_mode(0o666))?;
    run_all(&cluster, &[&format!("--user root:r snapshot save {file}")])?;
    let content = fs::read(&file)?;
    ensure!(is_private(file.as_ref())? && !old.has_secret_in(&content)?);

    let places = [0, 1].map(|_| Place::new(folder.path().to_owned()));
    let members =
        format!("--initial-cluster=m0={},m1={}", places[0].peer_url(), places[1].peer_url());
    for (at, place) in places.iter().enumerate() {
        let name = format!("--name=m{at}");
        let data_dir = format!("--data-dir={}/m{at}", folder.path().display());
        let url = format!("--initial-advertise-peer-urls={}", place.peer_url());
        run(
            &programs::kvctl()?,
            &["snapshot", "restore", &file, &name, &data_dir, &url, &members],
        )?;
    }
    let restored = Cluster::start_at(&Program::kvd()?, places.into(), &flags(&[]))?;
    let endpoints = restored.endpoints();
    let tokens = [Token::of_root(&endpoints[0], "r")?, Token::of_root(&endpoints[1], "r")?];
    for endpoint in &endpoints {
        ensure!(tokens[0].is_valid_at(endpoint)? && tokens[1].is_valid_at(endpoint)?);
        ensure!(!old.is_valid_at(endpoint)?);
    }
    ensure!(!tokens[0].has_secret_in(&content)?);

    cluster.member(0).terminate()?;
    cluster.member(0).restart()?;
    ensure!(old.is_valid_at(&original)?, "the original keeps its secret");
    Ok(())
}

#[test]
fn backups_are_private_and_lack_the_secret() -> Result<()> {
    let folder = memory_folder()?;
    let backups = folder.path().join("backups");
    fs::create_dir(&backups)?;
    fs::set_permissions(&backups, Permissions::from_mode(0o755))?;
    let url = format!("file://{}", backups.display());
    let flags = flags(&[&format!("--backup-to={url}")]);
    let cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags)?;
    let list = || run(&programs::kvctl()?, &["snapshot", "list", &url]);
    wait::until("there is a snapshot", || Ok(!list()?.is_empty()))?;
    guarded(&cluster)?;
    let token = Token::of_root(&cluster.endpoints()[0], "r")?;
    run_all(&cluster, &["--user root:r put last the-end"])?;
    let entries = |folder: &Path| -> Result<Vec<PathBuf>> {
        fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
    };
    let chain = entries(&backups)?.remove(0);
    let content = wait::ok("the journal has the last write, and all files are private", || {
        let mut content = Vec::new();
        for file in entries(&chain)? {
            ensure!(is_private(&file)?, "{}", file.display());
            content.extend(fs::read(file)?);
        }
        ensure!(content.windows(7).any(|bytes| bytes == b"the-end"));
        Ok(content)
    })?;
    ensure!(is_private(&chain)? && !token.has_secret_in(&content)?);

    let place = restore(&programs::kvctl()?, url.as_ref(), folder.path(), &[])?;
    let restored = Cluster::start_at(&Program::kvd()?, vec![place], &[])?;
    let endpoint = &restored.endpoints()[0];
    ensure!(Token::of_root(endpoint, "r")?.is_valid_at(endpoint)? && !token.is_valid_at(endpoint)?);
    Ok(())
}
