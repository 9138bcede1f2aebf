//! Snapshots and backups are private, and do not have the secret that signs tokens.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use kvd_kit::cluster::{Cluster, Place, Program, memory_folder};
use kvd_kit::programs;
use kvd_tests::auth::{guarded, run_all};
use kvd_tests::backups::Backups;
use kvd_tests::snapshot::run;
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
    let backups = Backups::new()?;
    let location = backups.directory.path().join("backups");
    // As release a91b04f leaves it.
    let earlier = location.join("2020-01-01T00-00-00.000Z_r1");
    fs::create_dir_all(&earlier)?;
    fs::write(earlier.join("other"), "")?;
    for path in [&location, &earlier, &earlier.join("other")] {
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }
    let flags = flags(&[&format!("--backup-to={}", backups.url)]);
    let mut cluster = Cluster::start_in_memory(&Program::kvd()?, 1, &flags)?;
    backups.wait_for(1)?;
    guarded(&cluster)?;
    let token = Token::of_root(&cluster.endpoints()[0], "r")?;
    run_all(&cluster, &["--user root:r put last the-end"])?;
    cluster.member(0).terminate()?;
    let mut content = Vec::new();
    for file in backups.files("")? {
        let mut below = file.ancestors().take_while(|path| *path != location);
        ensure!(below.all(|path| is_private(path).is_ok_and(|it| it)), "{}", file.display());
        content.extend(fs::read(file)?);
    }
    ensure!(content.windows(7).any(|bytes| bytes == b"the-end"));
    ensure!(!is_private(&location)? && !token.has_secret_in(&content)?);

    let restored = backups.restore(&[])?.cluster;
    let endpoint = &restored.endpoints()[0];
    ensure!(Token::of_root(endpoint, "r")?.is_valid_at(endpoint)? && !token.is_valid_at(endpoint)?);
    Ok(())
}
