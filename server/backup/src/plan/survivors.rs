//! The histories at a location that count when the survivors of a cluster are compared.

use kvd_core::ids::{LogId, MemberId};
use kvd_core::lineage::{HistoryId, Lineage};
use kvd_inspect::survivor::{Kind, Survivor};

use super::{History, Point, owner};

/// The backups of one cluster.
#[derive(Debug)]
pub struct Journals {
    /// Those of a survivor's history, and those that were written later. An operator has given the others up before.
    pub survivors: Vec<Survivor>,
    /// The highest revision at the location. A restore may have given the cluster another id.
    pub revision_max: i64,
}

/// `None` if the survivor's cluster has none.
pub(crate) fn journals(histories: &[History], of: &Survivor) -> Option<Journals> {
    let revision_max = histories.iter().filter_map(|it| Some(it.last()?.at.revision.0)).max()?;
    let histories =
        histories.iter().filter(|it| of.cluster.is_none_or(|id| id == it.directory.cluster));
    let ends = Vec::from_iter(histories.filter_map(|it| Some((it, it.last()?))));
    let id = |history: &History| HistoryId(history.directory.history);
    let newest = ends.iter().map(|(_, end)| end.time).max();
    let is_own = |(history, end): &&(&History, Point)| match of.cluster {
        // A member of 0.3.0 does not tell its history.
        None => Some(end.time) == newest,
        Some(_) => {
            of.lineage.id() == Some(id(history))
                // A survivor that is far behind knows only some of the members.
|| !owner::was_left(history, &of.lineage) && history.rosters.iter().any(|(_, roster)| !roster.is_disjoint(&of.roster))
        }
    };
    let own_end = ends.iter().filter(is_own).map(|(_, end)| end.time).max();
    let survivor = |found @ (history, end): &(&History, Point)| {
        let last = LogId { term: end.at.term, node: MemberId(0), index: end.at.index };
        let own = Survivor {
            name: format!("the backup of history {}", id(history)),
            kind: Kind::Backup,
            last,
            committed: last,
            revision: end.at.revision.0,
            ..Survivor::default()
        };
        if is_own(&found) {
            return Some(own);
        }
        let is_ancestor = of.lineage.histories().iter().any(|it| it.id == Some(id(history)));
        let lineage = Lineage::default().named(id(history));
        (!is_ancestor && Some(end.time) > own_end).then_some(Survivor {
            cluster: of.cluster,
            lineage,
            ..own
        })
    };
    newest.map(|_| Journals { survivors: ends.iter().filter_map(survivor).collect(), revision_max })
}
