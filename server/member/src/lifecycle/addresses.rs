//! Looks up members in the state.

use crate::apply::Applier;
use crate::peer::pool::Directory;

/// Incarnations and peer URLs from the newest View.
pub(super) fn directory(applier: &Applier) -> Directory {
    let (members, membership) = (applier.published().clone(), applier.published().clone());
    Directory {
        incarnation: Box::new(move |id| members.view().members().present.get(&id)?.incarnation),
        peer_urls: Box::new(move |id| membership.view().membership().1.nodes.get(&id).cloned()),
    }
}
