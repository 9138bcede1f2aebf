//! Starts with wrong flags, and then with the right ones on the same folder.

use anyhow::Context as _;
use kvd_kit::cluster::{Cluster, Program};

use super::members::{add, dismiss, start, take_in};
use crate::operator::flags;
use crate::operator::plan::{Kind, Step};
use crate::operator::site::{Ended, Site};

/// A new member is started with wrong flags, then with the right ones; an old one is removed.
pub(super) fn join(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let old = site.seats[site.chosen(step)?[0]].id;
    let place = site.cluster.place()?;
    let id = add(site, &place, false)?;
    let (name, all) = (site.cluster.next_name(), site.list());
    let own = format!("{name}={}", place.peer_url());
    let right = format!("{all},{own}");
    let elsewhere = match step.kind {
        Kind::JoinElsewhere => Some(Cluster::start(&program(site)?, 1, &[])?),
        _ => None,
    };
    let (flag, wrong) = match (step.kind, &elsewhere) {
        (_, Some(other)) => ("initial-cluster", format!("{},{own}", founders(other))),
        (Kind::JoinAsNew, _) => ("initial-cluster-state", "new".to_owned()),
        (Kind::JoinWrongToken, _) => ("initial-cluster-token", "of-another-cluster".to_owned()),
        // The list lacks its first member.
        _ => ("initial-cluster", right.split_once(',').context("a list")?.1.to_owned()),
    };
    let at = start(site, &place, |arguments| flags::set(arguments, flag, &wrong))?;
    let refusal = site.must_speak(at)?;
    if refusal.is_some() {
        drop(elsewhere);
        if site.is_etcd {
            // The member uses data that the first start left there.
            let _may_be_missing = std::fs::remove_dir_all(site.member(at).data_dir());
        }
        let arguments = site.cluster.member(at).arguments_mut();
        flags::remove(arguments, "initial-cluster-token");
        flags::set(arguments, "initial-cluster", &right);
        flags::set(arguments, "initial-cluster-state", "existing");
        site.start_again(at).context("started rightly")?;
    }
    take_in(site, at, id, &place)?;
    dismiss(site, old)?;
    Ok(refusal.map_or(Ended::Done, Ended::Refused))
}

/// An old member is restarted with a list of only itself, then with its old flags.
pub(super) fn restart(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    let seat = site.seats[site.chosen(step)?[0]].clone();
    site.stop(seat.at)?;
    let right = site.member(seat.at).arguments().to_vec();
    let alone = format!("{}={}", site.member(seat.at).name(), seat.peer_url);
    flags::set(site.cluster.member(seat.at).arguments_mut(), "initial-cluster", &alone);
    site.cluster.member(seat.at).spawn()?;
    let refusal = site.must_speak(seat.at)?;
    *site.cluster.member(seat.at).arguments_mut() = right;
    if refusal.is_some() {
        site.start_again(seat.at).context("started rightly")?;
    }
    Ok(refusal.map_or(Ended::Done, Ended::Refused))
}

fn program(site: &Site) -> anyhow::Result<Program> {
    if site.is_etcd { Program::etcd() } else { Program::kvd() }
}

fn founders(cluster: &Cluster) -> String {
    flags::value(cluster.members()[0].arguments(), "initial-cluster").unwrap_or_default()
}
