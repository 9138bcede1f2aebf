//! `cluster recover` continues with the survivor that has the most, only without a quorum, and only once.

use std::fs;

use anyhow::{Result, ensure};
use kvd_kit::cluster::Cluster;
use kvd_kit::{running, wait};
use kvd_tests::fault::caller::Caller;
use kvd_tests::fault::metrics::metric;

use crate::kvctl::support::{KVCTL, bare, kvctl, works};

/// The output on both streams, or that as an error.
fn run(endpoints: &[String], words: &str) -> Result<String> {
    let mut kvctl = bare(*KVCTL);
    kvctl.args(["--endpoints", &endpoints.join(",")]).args(words.split(' '));
    let output = running::output(&mut kvctl, b"")?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{said}");
    Ok(said)
}

fn refuses(endpoints: &[String], words: &str, reason: &str) -> Result<()> {
    wait::ok(reason, || {
        let said = run(endpoints, words);
        ensure!(said.as_ref().is_err_and(|it| it.to_string().contains(reason)), "{said:?}");
        Ok(())
    })
}

#[test]
fn the_survivor_with_the_most_continues() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 5, &[])?;
    let urls = cluster.endpoints();
    let [right, behind] = [0, 1].map(|at| cluster.members()[at].data_dir().to_owned());
    let in_directory =
        |directory: &std::path::Path| format!("cluster recover --data-dir={}", directory.display());
    refuses(&urls, &format!("{} --yes", in_directory(&right)), "a quorum answers")?;
    refuses(&urls, "cluster recover --without=m1", "stop it first")?;

    cluster.member(1).kill()?;
    wait::ok("a write", || run(&urls[..1], "put last write"))?;
    // As the last leader, m0 would send the write to m1 after its return. So m2 leads, and ends last.
    wait::until("m2 leads", || {
        let list = run(&urls[..1], "member list")?;
        let id =
            list.lines().find(|line| line.contains(", m2,")).and_then(|it| it.split(',').next());
        let _or_leads_already = run(&urls, &format!("move-leader {}", id.unwrap_or_default()));
        let status = run(&urls[2..3], "endpoint status")?;
        Ok(status.split(", ").any(|field| field == "true"))
    })?;
    [4, 3, 2].into_iter().try_for_each(|member| cluster.member(member).kill())?;
    cluster.member(1).spawn()?;
    wait::ok("the survivors are compared", || {
        let said = run(&urls[..2], "cluster recover")?;
        ensure!(said.contains("m0 has the most") && said.contains("m1: revision"), "{said}");
        Ok(())
    })?;
    refuses(&urls[..2], &in_directory(&right), "add --yes")?;
    refuses(
        &urls[..2],
        &format!("{} --yes", in_directory(&behind)),
        "not the data directory of m0",
    )?;

    run(&urls[..2], &format!("{} --yes", in_directory(&right)))?;
    assert_eq!(run(&urls[..1], "get last")?, "last\nwrite\n");
    assert_eq!(run(&urls[..1], "member list")?.lines().count(), 1);
    for directory in [right, behind] {
        let mut names = fs::read_dir(directory.join("member"))?.flatten();
        ensure!(!names.any(|file| file.file_name().to_string_lossy().starts_with("RECOVER")));
    }
    Ok(())
}

#[test]
fn it_needs_no_login_and_works_again_without_a_restart() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 2, &[])?;
    let own = &cluster.endpoints()[..1];
    let data_dir = cluster.members()[0].data_dir().display();
    let recover = format!("cluster recover --yes --keep-revision --data-dir={data_dir}");
    cluster.member(1).kill()?;
    wait::ok("the member continues", || run(own, &recover))?;

    let place = cluster.place()?;
    run(own, &format!("member add {} --peer-urls={}", cluster.next_name(), place.peer_url()))?;
    let added = cluster.join(&place, &[0], &[])?;
    cluster.members()[added].wait_ready()?;
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        run(own, words)?;
    }
    cluster.member(added).kill()?;
    wait::ok("the member continues again", || run(own, &recover.replace(" --keep-revision", "")))?;
    ensure!(
        run(own, "--user=root:secret put k v -w fields")?.contains("\"Revision\" : 1000000002\n")
    );
    Ok(())
}

#[test]
fn no_revision_repeats_and_the_cluster_grows_again_with_its_old_flags() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 3, &[])?;
    let urls = cluster.endpoints();
    let (own, caller) = (&urls[..1], Caller::new(&urls[..1])?);
    caller.put("kept", "write")?;
    let listed = run(own, "member list")?;
    cluster.member(0).terminate()?;
    let seen = Caller::new(&urls[1..])?.put("lost", "write")?;
    (1..3).try_for_each(|member| cluster.member(member).kill())?;
    cluster.member(0).spawn()?;
    let data_dir = cluster.members()[0].data_dir().display();
    wait::ok("it continues", || run(own, &format!("cluster recover --yes --data-dir={data_dir}")))?;
    ensure!(caller.put("new", "write")? > seen, "a revision has a second meaning");
    refuses(own, &format!("watch new --rev={}", seen + 1), "compacted")?;

    cluster.member(0).kill()?;
    cluster.member(0).restart()?;
    for at in 1..3 {
        let line = listed.lines().find(|line| line.contains(&format!(", m{at},")));
        let peer_url = line.and_then(|line| line.split(", ").nth(3)).unwrap_or_default();
        wait::ok("it is added", || run(own, &format!("member add m{at} --peer-urls={peer_url}")))?;
        let member = cluster.member(at);
        fs::remove_dir_all(member.data_dir())?;
        if at == 2 {
            member.arguments_mut().push("--initial-cluster-state=existing".to_owned());
        }
        member.restart()?;
    }
    assert_eq!(run(&urls[2..], "get kept")?, "kept\nwrite\n");
    Caller::new(&urls)?.ensure_same_hashes()
}

#[test]
fn the_doctor_needs_no_quorum_with_users_on() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 3, &[])?;
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        works(kvctl(&cluster).args(words.split(' ')))?;
    }
    (1..3).try_for_each(|member| cluster.member(member).kill())?;
    let living = cluster.endpoints().remove(0);
    wait::ok("the doctor finds the quorum lost", || {
        let mut doctor = bare(*KVCTL);
        doctor.args([
            "doctor",
            "--user=root:secret",
            "--command-timeout=1s",
            "--endpoints",
            &living,
        ]);
        let text = String::from_utf8(running::output(&mut doctor, b"")?.stdout)?;
        ensure!(text.starts_with("problem: the quorum is lost: 1 of 3"), "{text}");
        ensure!(text.contains("is alive") && !text.contains("m0 does not answer"), "{text}");
        Ok(())
    })
}

#[test]
fn a_backup_with_later_writes_is_not_given_up_unseen() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let location = format!("file://{}", folder.path().display());
    let mut cluster =
        Cluster::start_in_memory(&crate::server()?, 3, &[format!("--backup-to={location}")])?;
    let urls = cluster.endpoints();
    cluster.member(2).terminate()?;
    wait::ok("a write", || run(&urls[..2], "put late write"))?;
    let restored = folder.path().join("restored");
    let restore = format!("snapshot restore {location} --at=2 --data-dir={}", restored.display());
    wait::ok("the backup has it", || run(&urls, &restore))?;
    (0..2).try_for_each(|member| cluster.member(member).kill())?;
    cluster.member(2).spawn()?;

    let recover =
        format!("cluster recover --yes --data-dir={}", cluster.members()[2].data_dir().display());
    refuses(&urls[2..], &recover, "Add --backups")?;
    refuses(&urls[2..], &format!("{recover} --backups={location}"), "the backup has more")?;
    run(&urls[2..], &format!("{recover} --without-backups")).map(drop)
}

#[test]
fn a_learner_with_more_than_the_surviving_voter_continues() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 3, &[])?;
    let place = cluster.place()?;
    let add = format!("member add m3 --learner --peer-urls={}", place.peer_url());
    wait::ok("it is added", || run(&cluster.endpoints(), &add))?;
    cluster.join(&place, &[0, 1, 2], &[])?;
    let urls = cluster.endpoints();
    wait::until("m0 knows it", || Ok(run(&urls[..1], "member list")?.contains(", m3,")))?;
    cluster.member(0).terminate()?;
    Caller::new(&urls[1..3])?.put("late", "write")?;
    wait::until("m3 has it", || Ok(!run(&urls[3..], "get late --consistency=s")?.is_empty()))?;
    (1..3).try_for_each(|member| cluster.member(member).kill())?;
    cluster.member(0).spawn()?;
    refuses(&urls[1..2], "cluster recover", "in --endpoints")?;
    let said = wait::ok("the survivors are compared", || run(&urls[..1], "cluster recover"))?;
    ensure!(said.contains("m3 has the most"), "{said}");
    let data_dir = cluster.members()[3].data_dir().display();
    run(&urls[..1], &format!("cluster recover --yes --data-dir={data_dir}"))?;
    assert_eq!(run(&urls[3..], "get late")?, "late\nwrite\n");
    Ok(())
}

#[test]
fn members_that_have_all_moved_lose_nothing() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 5, &[])?;
    let urls = cluster.endpoints();
    cluster.member(0).terminate()?;
    Caller::new(&urls[1..])?.put("late", "write")?;
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        run(&urls[1..], words)?;
    }
    (1..5).try_for_each(|member| cluster.member(member).kill())?;
    // Two of them swap their addresses.
    let mut new = Vec::from([1, 0].map(|at| cluster.members()[at].peer_url().to_owned()));
    new.extend((2..5).map(|at| cluster.members()[at].peer_url().replace(":2380", ":2390")));
    for (at, url) in new.iter().enumerate() {
        let flags = ["listen", "initial-advertise"].map(|it| format!("--{it}-peer-urls={url}"));
        cluster.member(at).arguments_mut().extend(flags);
        cluster.member(at).spawn()?;
    }
    (0..5).try_for_each(|at| {
        wait::ok("it answers", || metric(&urls[at], "kvd_last_index").map(drop))
    })?;
    refuses(&urls, "doctor", "members have new peer URLs")?;
    run(
        &urls,
        &format!("cluster recover --data-dir={}", cluster.members()[0].data_dir().display()),
    )?;

    (0..5).try_for_each(|member| cluster.member(member).kill())?;
    (0..5).try_for_each(|member| cluster.member(member).spawn())?;
    cluster.members().iter().try_for_each(|member| member.wait_ready())?;
    assert_eq!(run(&urls[..1], "--user=root:secret get late")?, "late\nwrite\n");
    let listed = run(&urls, "--user=root:secret member list")?;
    ensure!(
        new.iter().enumerate().all(|(at, url)| listed.contains(&format!("m{at}, {url},"))),
        "{listed}"
    );
    Ok(())
}

#[test]
fn a_restore_names_the_history_of_its_snapshot() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 2, &[])?;
    cluster.members().iter().try_for_each(|member| member.wait_log("the history is recorded"))?;
    let (urls, folder) = (cluster.endpoints(), tempfile::tempdir()?);
    let first_line = |root: &std::path::Path| {
        anyhow::Ok(
            fs::read_to_string(root.join("member/HISTORY"))?.lines().next().map(str::to_owned),
        )
    };
    let at = folder.path().display();
    run(&urls[..1], &format!("snapshot save {at}/saved.db"))?;
    run(&urls, &format!("snapshot restore {at}/saved.db --data-dir={at}"))?;
    assert_eq!(first_line(folder.path())?, first_line(cluster.member(1).data_dir())?);
    Ok(())
}

#[test]
fn a_second_recovery_rises_above_the_first() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 2, &[])?;
    let urls = cluster.endpoints();
    let [first, second] = [0, 1].map(|at| cluster.members()[at].data_dir().display().to_string());
    cluster.member(1).kill()?;
    wait::ok("m0 continues", || run(&urls, &format!("cluster recover --yes --data-dir={first}")))?;
    let seen = Caller::new(&urls[..1])?.put("given up", "write")?;
    cluster.member(0).kill()?;
    cluster.member(1).spawn()?;
    let recover = format!("cluster recover --yes --data-dir={second} --stopped={first}");
    refuses(&urls, &recover, &format!("--without={first}"))?;
    run(&urls, &format!("{recover} --without={first}"))?;
    ensure!(
        Caller::new(&urls[1..])?.put("new", "write")? > seen,
        "a revision has a second meaning"
    );
    Ok(())
}

#[test]
fn a_member_of_another_history_ends_no_start_of_the_survivor() -> Result<()> {
    let mut cluster = Cluster::start_in_memory(&crate::server()?, 2, &[])?;
    let (urls, stale) = (cluster.endpoints(), cluster.members()[1].data_dir().to_owned());
    let write_and_stop = |cluster: &mut Cluster| {
        cluster.members().iter().try_for_each(|member| member.wait_ready())?;
        urls.iter()
            .try_for_each(|url| Caller::new(std::slice::from_ref(url))?.put("k", "v").map(drop))?;
        (0..2).try_for_each(|at| cluster.member(at).terminate().map(drop))
    };
    write_and_stop(&mut cluster)?;
    fs::rename(&stale, stale.with_extension("old"))?;
    fs::remove_dir_all(cluster.members()[0].data_dir())?;
    (0..2).try_for_each(|at| cluster.member(at).spawn())?;
    write_and_stop(&mut cluster)?;
    fs::remove_dir_all(&stale)?;
    fs::rename(stale.with_extension("old"), &stale)?;
    // Only some starts meet a call of the other member.
    for at in [1, 0].repeat(10) {
        let member = cluster.member(at);
        member.spawn()?;
        wait::until("it answers", || {
            ensure!(!member.has_ended(), "{}", member.tail());
            Ok(metric(&urls[at], "kvd_last_index").is_ok_and(|it| it.is_some()))
        })?;
    }
    Ok(())
}
