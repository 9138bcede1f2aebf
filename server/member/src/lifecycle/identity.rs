//! Executes the steps that settle the ids of a member: from a locked data directory to one that can be opened.

use std::collections::BTreeMap;
use std::path::Path;

use kvd_config::{Config, ConfigError};
use kvd_core::ids::Incarnation;
use kvd_core::member_id;
use kvd_storage::datadir::{DataDir, Identity, Marker, Repair};

use super::error::{Loss, Misfit, StartError};
use super::facts::{Facts, Flags, Ids};
use super::plan::{Identify, Plan, plan};
use super::{join, log};
use crate::peer::dialer::Dialer;

/// The cluster that the `--initial-…` flags describe.
pub struct InitialCluster {
    /// Connects to its members.
    pub dialer: Dialer,
    /// The peer URLs of each member, by its name.
    pub named: BTreeMap<String, Vec<String>>,
    /// This member's peer URLs, as the list has them.
    pub own_urls: Vec<String>,
    /// The ids that follow from the flags if this member is a founder.
    pub founder: Ids,
    /// Checks the flags against each other. It may resolve names, so only a member without data calls it.
    pub verify: Box<dyn Fn() -> Result<(), ConfigError> + Send + Sync>,
}

impl InitialCluster {
    /// The flags of a process.
    #[must_use]
    pub fn of(config: Config, dialer: Dialer) -> Self {
        let token = &config.initial_cluster_token;
        let members = member_id::founders(&config.initial_cluster, token);
        let cluster_id = member_id::cluster(members.keys());
        let member_id = member_id::founding_member(config.listed_peer_urls(), token);
        Self {
            dialer: dialer.clone(),
            named: config.initial_cluster.clone(),
            own_urls: config.listed_peer_urls().to_vec(),
            founder: Ids { cluster_id, member_id, members },
            verify: Box::new(move || config.verify_bootstrap(|url| dialer.place(url))),
        }
    }
}

/// A member whose ids are settled.
pub struct Identified {
    /// Its ids.
    pub ids: Ids,
    pub(super) incarnation: Incarnation,
    pub(super) facts: Facts,
}

/// Settles the ids of a member, and prepares its data directory for opening the stores. A new directory gets
/// `incarnation`. `wal` is the directory of the log, if it is outside the data directory.
pub async fn identify(
    flags: Flags,
    initial: &InitialCluster,
    data_dir: &mut DataDir,
    wal: Option<&Path>,
    segment_bytes: u64,
    incarnation: Incarnation,
) -> Result<Identified, StartError> {
    let wal_path = wal.unwrap_or_else(|| data_dir.wal()).to_owned();
    let kept = |owner: Identity, members| Ids {
        cluster_id: owner.cluster,
        member_id: owner.member,
        members,
    };
    let mut facts = Facts { flags, is_locked: true, ..Facts::default() };
    loop {
        facts.markers = data_dir.markers().read()?;
        facts.owner = data_dir.identity();
        let step = match plan(&facts) {
            Plan::Identify(step) => step,
            Plan::Refuse(refusal) => return Err(refusal.into()),
            Plan::Open { own, ids, discards_state } => {
                // A lost founder returns with its old flags, but under a new id.
                facts.flags.joins |= !initial.founder.members.contains_key(&own.member)
                    && (own.cluster == flags.described || ids.members.contains_key(&own.member));
                // A repair begins a new log.
                let is_lost = data_dir.resume_log_in(wal)? && facts.markers.repair.is_none();
                facts.unopened = is_lost.then_some(Loss::Missing);
                if discards_state && let Some(kept) = data_dir.set_aside()? {
                    tracing::warn!(?kept, "a state that differed from the majority's is set aside");
                }
                return Ok(Identified { ids, incarnation: own.incarnation, facts });
            }
            other => {
                unreachable!("{other:?} does not concern a locked directory before it is open")
            }
        };
        match step {
            Identify::ReadLog(owner) => {
                facts.took_part =
                    Some(log::took_part(data_dir, &wal_path, segment_bytes, owner.member)?);
            }
            Identify::Keep(owner) => {
                if owner.cluster != flags.described {
                    tracing::info!(
                        cluster = %owner.cluster, described = %flags.described,
                        "the --initial-… flags describe another cluster; they are ignored, as this member has data"
                    );
                }
                facts.ids = Some(Ok(kept(owner, initial.founder.members.clone())));
            }
            Identify::KeepAndAskMembers(owner) => {
                let members =
                    join::members_now(&initial.dialer, &initial.named, owner.cluster).await;
                let members = members.unwrap_or_else(|| initial.founder.members.clone());
                facts.ids = Some(Ok(kept(owner, members)));
            }
            Identify::Derive => facts.ids = Some(derive(initial).await),
            Identify::Request => facts.ids = Some(request(initial).await),
            Identify::Abandon(owner) => {
                tracing::info!(
                    cluster = %owner.cluster,
                    "the cluster of this data directory was never formed; the directory is created anew"
                );
                data_dir.abandon(&wal_path)?;
            }
            Identify::Create(Ids { cluster_id: cluster, member_id: member, .. }) => {
                data_dir.create(Identity { cluster, member, incarnation })?;
                facts.took_part = Some(false);
            }
            Identify::SetLogAside(entry) => {
                if let Some(kept) = data_dir.set_log_aside(wal, entry.index)? {
                    tracing::warn!(?kept, "the damaged log is set aside");
                }
                let repair = Repair { entry, is_set_aside: true };
                data_dir.markers().write(&Marker::Repair(Some(repair)))?;
            }
        }
    }
}

async fn derive(initial: &InitialCluster) -> Result<Ids, Misfit> {
    (initial.verify)().map_err(Misfit::Flags)?;
    let InitialCluster { dialer, named, own_urls, founder, .. } = initial;
    join::found_or_return(dialer, named, own_urls, founder).await
}

async fn request(initial: &InitialCluster) -> Result<Ids, Misfit> {
    (initial.verify)().map_err(Misfit::Flags)?;
    join::join(&initial.dialer, &initial.named, &initial.own_urls).await
}
