//! Members that are added, removed, promoted and moved.

use anyhow::{Context as _, ensure};
use kvd_client::proto::etcdserverpb as pb;
use kvd_client::proto::members::Part;
use kvd_client::{Error, EtcdError};
use kvd_kit::cluster::Place;

use crate::operator::plan::{SIZES, Step};
use crate::operator::site::{Ended, Seat, Site, reason};
use crate::operator::{flags, tool};

/// Adds a member, then removes an old one.
pub(super) fn replace(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let old = site.seats[site.chosen(step)?[0]].id;
    newcomer(site)?;
    dismiss(site, old)
}

/// Removes a member, then adds one.
pub(super) fn remove_first(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let old = site.seats[site.chosen(step)?[0]].id;
    dismiss(site, old)?;
    newcomer(site)?;
    Ok(Ended::Done)
}

/// Adds members until the cluster has the larger size.
pub(super) fn grow(site: &mut Site) -> anyhow::Result<Ended> {
    while site.seats.len() < SIZES[1] {
        newcomer(site)?;
    }
    Ok(Ended::Done)
}

/// Removes members until the cluster has the smaller size.
pub(super) fn shrink(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    while site.seats.len() > SIZES[0] {
        let old = site.seats[site.chosen(step)?[0]].id;
        dismiss(site, old)?;
    }
    Ok(Ended::Done)
}

/// Adds a learner, which is then promoted while an old member is removed, or which is removed itself.
pub(super) fn learner(site: &mut Site, step: &Step, stays: bool) -> anyhow::Result<Ended> {
    let old = site.seats[site.chosen(step)?[0]].id;
    let place = site.cluster.place()?;
    let id = add(site, &place, true)?;
    let at = start(site, &place, |_flags| {})?;
    site.must_serve(at)?;
    if !stays {
        site.seats.push(Seat { at, id, peer_url: place.peer_url() });
        return dismiss(site, id);
    }
    site.until("it is promoted", || {
        let request = pb::MemberPromoteRequest { id };
        match site.load.run(|client| async move { client.member_promote(request).await }) {
            Ok(_) | Err(Error::Etcd(EtcdError::MemberNotLearner)) => Ok(Some(())),
            Err(error) => Err(error.into()),
        }
    })?;
    take_in(site, at, id, &place)?;
    dismiss(site, old)
}

/// The steps of `kvctl member replace`, with `--print`, so that the new process is started like all others.
pub(super) fn replace_by_tool(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let old = site.seats[site.chosen(step)?[0]].clone();
    let endpoints = format!("--endpoints={}", site.endpoints().join(","));
    let token = tool::kvctl(&["member", "token", &endpoints])?;
    let (place, name) = (site.cluster.place()?, site.cluster.next_name());
    let old_name = site.member(old.at).name().to_owned();
    let words = [
        "member".to_owned(),
        "replace".to_owned(),
        old_name,
        token.trim().to_owned(),
        format!("--name={name}"),
        format!("--data-dir={}", place.folder.join(&name).display()),
        format!("--peer-url={}", place.peer_url()),
        format!("--client-url=http://{}:2379", place.address),
    ];
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let printed = tool::kvctl(&[&words[..], &["--print"]].concat())?;
    let line = printed.lines().find(|line| line.contains("--initial-cluster="));
    let given: Vec<String> = line.context("no command")?.split(' ').map(unquoted).collect();
    let list = flags::value(&given, "initial-cluster").context("no --initial-cluster")?;
    let at = start(site, &place, |arguments| flags::set(arguments, "initial-cluster", &list))?;
    site.must_serve(at)?;
    // kvctl waits until the new member votes, and removes the old one.
    let said = tool::kvctl(&words)?;
    ensure!(said.contains("took the place of"), "{said}");
    let id = id_at(site, &place)?;
    take_in(site, at, id, &place)?;
    leave(site, old.id)
}

fn unquoted(word: &str) -> String {
    word.replace(['\'', '"'], "")
}

/// Gives a member another peer URL, before or after it moves there.
pub(super) fn change_url(
    site: &mut Site,
    step: &Step,
    update_first: bool,
) -> anyhow::Result<Ended> {
    let chosen = site.chosen(step)?[0];
    let (place, seat) = (site.cluster.place()?, site.seats[chosen].clone());
    if update_first {
        update(site, seat.id, &place)?;
    }
    site.stop(seat.at)?;
    site.cluster.move_to(seat.at, &place);
    site.cluster.member(seat.at).spawn()?;
    if !update_first {
        update(site, seat.id, &place)?;
    }
    site.must_serve(seat.at)?;
    site.seats[chosen].peer_url = place.peer_url();
    Ok(Ended::Done)
}

fn update(site: &Site, id: u64, place: &Place) -> anyhow::Result<()> {
    let peer_url = place.peer_url();
    site.until("the URL is updated", || {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: vec![peer_url.clone()] };
        let updated = site.load.run(|client| async move { client.member_update(request).await });
        updated.map(Some).map_err(Into::into)
    })?;
    Ok(())
}

/// Adds a voter; returns once it votes.
pub(super) fn newcomer(site: &mut Site) -> anyhow::Result<()> {
    let place = site.cluster.place()?;
    let id = add(site, &place, false)?;
    let at = start(site, &place, |_flags| {})?;
    site.must_serve(at)?;
    take_in(site, at, id, &place)
}

/// Starts a process for an added member, with the right flags unless `edit` changes them.
pub(super) fn start(
    site: &mut Site,
    place: &Place,
    edit: impl FnOnce(&mut Vec<String>),
) -> anyhow::Result<usize> {
    let own = format!("{}={}", site.cluster.next_name(), place.peer_url());
    let list = if site.seats.is_empty() { own } else { format!("{},{own}", site.list()) };
    let common = flags::of_members(site.is_etcd);
    site.cluster.enlist(place, &list, |arguments| {
        arguments.extend(common);
        edit(arguments);
    })
}

/// Adds a member; returns its id.
pub(super) fn add(site: &Site, place: &Place, is_learner: bool) -> anyhow::Result<u64> {
    site.until("a member is added", || {
        // The answer may have been lost.
        if let Ok(id) = id_at(site, place) {
            return Ok(Some(id));
        }
        let request = pb::MemberAddRequest { peer_ur_ls: vec![place.peer_url()], is_learner };
        let added = site.load.run(|client| async move { client.member_add(request).await })?;
        Ok(added.member.map(|member| member.id))
    })
}

fn id_at(site: &Site, place: &Place) -> anyhow::Result<u64> {
    let listed = site.load.run(|client| async move { client.member_list().await })?;
    let found = listed.members.iter().find(|member| member.peer_ur_ls == [place.peer_url()]);
    Ok(found.context("it is not listed")?.id)
}

/// Waits until a member votes, and adds it to the known members.
pub(super) fn take_in(site: &mut Site, at: usize, id: u64, place: &Place) -> anyhow::Result<()> {
    if !site.is_etcd {
        site.until("it votes", || {
            let progress = site.load.run(|client| async move { client.member_progress().await })?;
            let mut members = progress.members.iter();
            Ok(members.any(|one| one.member_id == id && one.part() == Part::Voter).then_some(()))
        })?;
    }
    site.seats.push(Seat { at, id, peer_url: place.peer_url() });
    let endpoint = site.member(at).client_url().to_owned();
    site.load.watch(at as u64, &endpoint);
    site.load.learn(&endpoint)
}

/// Removes a member.
pub(super) fn dismiss(site: &mut Site, id: u64) -> anyhow::Result<Ended> {
    site.until("a member is removed", || {
        let request = pb::MemberRemoveRequest { id };
        match site.load.run(|client| async move { client.member_remove(request).await }) {
            Ok(_) | Err(Error::Etcd(EtcdError::MemberNotFound)) => Ok(Some(())),
            Err(error) => Err(error.into()),
        }
    })?;
    leave(site, id)
}

/// A removed member must end by itself, with a reason.
fn leave(site: &mut Site, id: u64) -> anyhow::Result<Ended> {
    let place = site.seats.iter().position(|seat| seat.id == id).context("a member")?;
    let seat = site.seats.remove(place);
    site.load.leave(seat.at as u64);
    match site.cluster.member(seat.at).wait_end() {
        Err(_silence) if site.is_etcd => site.cluster.member(seat.at).kill()?,
        ended => drop(ended.context("silence of a member that was removed")?),
    }
    let member = site.member(seat.at);
    ensure!(site.is_etcd || reason(member).is_some(), "{} ended without a word", member.name());
    Ok(Ended::Done)
}
