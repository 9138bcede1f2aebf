//! The operator's steps.

mod disaster;
mod folders;
mod joins;
mod members;
mod processes;
mod quota;
mod sickness;

use super::plan::{Kind, Step};
use super::site::{Ended, Site};

/// Takes one step, and returns when the operator has nothing left to do. [`Site::settle`] checks that the cluster works
/// again.
pub(super) fn take(site: &mut Site, step: &Step) -> anyhow::Result<Ended> {
    match step.kind {
        Kind::Kill => processes::kill(site, step),
        Kind::FreezeOne => processes::freeze(site, step, 1),
        Kind::FreezeTwo => processes::freeze(site, step, 2),
        Kind::FreezeAll => processes::freeze(site, step, usize::MAX),
        Kind::RollingRestart => processes::restart_in_turn(site),
        Kind::Replace => members::replace(site, step),
        // etcd's own tools have no such command.
        Kind::ReplaceByTool if site.is_etcd => members::replace(site, step),
        Kind::ReplaceByTool => members::replace_by_tool(site, step),
        Kind::RemoveFirst => members::remove_first(site, step),
        Kind::Grow => members::grow(site),
        Kind::Shrink => members::shrink(site, step),
        Kind::Promote => members::learner(site, step, true),
        Kind::DropLearner => members::learner(site, step, false),
        Kind::UpdateThenMove => members::change_url(site, step, true),
        Kind::MoveThenUpdate => members::change_url(site, step, false),
        Kind::JoinWrongList | Kind::JoinAsNew | Kind::JoinWrongToken | Kind::JoinElsewhere => {
            joins::join(site, step)
        }
        Kind::RestartWrongList => joins::restart(site, step),
        Kind::StartCopy => folders::start_copy(site, step),
        Kind::OldCopy => folders::old_copy(site, step),
        Kind::SwapData => folders::swap(site, step),
        Kind::MoveLog => folders::move_log(site, step),
        Kind::MoveData => folders::move_data(site, step),
        Kind::ForceOneByOne => disaster::force(site, step, false),
        Kind::ForceAtOnce => disaster::force(site, step, true),
        Kind::Restore => disaster::restore(site, step, true),
        Kind::RestoreSame => disaster::restore(site, step, false),
        Kind::FillQuota => quota::fill(site),
        Kind::FreezeDisk => sickness::freeze_disk(site, step),
        Kind::FillDisk => sickness::fill_disk(site, step),
        Kind::SwallowCalls => sickness::swallow_calls(site, step),
        // etcd cannot repair a log.
        Kind::DamageLog if site.is_etcd => members::remove_first(site, step),
        Kind::DamageLog => sickness::damage_log(site, step),
    }
}
