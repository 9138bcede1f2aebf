//! The screen of one level in the tree of keys, now or at an earlier revision.

use bytes::Bytes;
use kvd_inspect::shell;
use kvd_proto::insight::{AboutReply, Child, ChildrenReply, ChildrenRequest, Range};
use serde_json::{Value, json};

use crate::api::Viewer;
use crate::link::{Query, link};
use crate::page::Screen;
use crate::trouble::Trouble;
use crate::{live, moment, units};

/// The rows of a page.
const ROWS: u32 = 100;
/// The directories of a path that get a link of their own.
const CRUMBS_MAX: usize = 32;

/// The children that are read for a sorted page, and in one call.
const SORTED_MAX: usize = 50_000;
const SORTED_AT_ONCE: u32 = 1000;

/// The value by which a child is sorted.
type Weight = fn(&Child) -> u64;

const ORDERS: [(&str, Weight); 4] = [
    ("keys", |it| it.size.map_or(0, |size| size.keys)),
    ("live", |it| it.size.map_or(0, |size| size.live_bytes)),
    ("history", |it| it.size.map_or(0, |size| size.history_bytes)),
    ("changed", |it| it.mod_revision.unsigned_abs()),
];

/// One page with the greatest children of a level. `next` remains if the level has more than were compared.
async fn greatest(
    viewer: &Viewer,
    mut request: ChildrenRequest,
    weight: Weight,
) -> Result<ChildrenReply, tonic::Status> {
    (request.limit, request.from) = (SORTED_AT_ONCE, Bytes::new());
    let mut children = Vec::new();
    for _ in 0..SORTED_MAX / SORTED_AT_ONCE as usize {
        let page = viewer.insight().children(request.clone()).await?.into_inner();
        (request.revision, request.from) = (page.revision, page.next);
        children.extend(page.children);
        children.sort_by_key(|child| std::cmp::Reverse(weight(child)));
        children.truncate(ROWS as usize);
        if request.from.is_empty() {
            break;
        }
    }
    Ok(ChildrenReply { revision: request.revision, children, next: request.from })
}

pub(crate) struct Keys {
    prefix: Bytes,
    /// The chosen revision as text; empty for the newest.
    at: String,
    is_first_page: bool,
    is_live: bool,
    /// The column by which the rows are sorted; empty for their names.
    order: &'static str,
    /// `None` if the viewer may not read all keys with the prefix.
    page: Option<ChildrenReply>,
}

impl Screen for Keys {
    const TEMPLATE: &'static str = "keys";
    const SECTION: &'static str = "Keys";

    async fn read(viewer: &Viewer, about: &AboutReply, query: &Query) -> Result<Self, Trouble> {
        let (prefix, from) = (query.bytes("prefix"), query.bytes("from"));
        let at = moment::revision(viewer, about, query).await?;
        let is_first_page = from.is_empty();
        let request = ChildrenRequest {
            prefix: prefix.clone(),
            revision: at.unwrap_or(0),
            from,
            limit: ROWS,
        };
        let order = ORDERS.into_iter().find(|(name, _)| *name == query.text("sort"));
        let page = match order {
            Some((_, weight)) => greatest(viewer, request, weight).await,
            None => viewer.insight().children(request).await.map(tonic::Response::into_inner),
        };
        let page = match page.map_err(Trouble::from) {
            Err(Trouble::Denied) => None,
            page => Some(page?),
        };
        let is_live = query.has("live") && at.is_none();
        Ok(Self {
            prefix,
            at: at.map(|at| at.to_string()).unwrap_or_default(),
            is_first_page,
            is_live,
            order: order.map_or("", |(name, _)| name),
            page,
        })
    }

    fn values(&self, about: &AboutReply) -> Value {
        let (prefix, at) = (&self.prefix[..], self.at.as_bytes());
        let here = |name: &str, value: &[u8]| {
            link("keys", &[("prefix", prefix), ("at", at), (name, value)])
        };
        let children = self.page.iter().flat_map(|page| &page.children);
        let size = |child: &Child| child.size.map_or(0, |it| it.live_bytes + it.history_bytes);
        let largest = children.clone().map(size).max().unwrap_or(0);
        let next = self.page.as_ref().map(|page| &page.next).filter(|next| !next.is_empty());
        let flags = format!("--prefix --at {}", self.at);
        json!({
            "crumbs": crumbs(prefix, at),
            // A form would change bytes that are not printable text.
            "prefix": str::from_utf8(prefix).ok().filter(|text| *text == units::name(text)),
            "at": self.at,
            "now": link("keys", &[("prefix", prefix)]),
            "oldest": about.compact_revision.max(1),
            "is_denied": self.page.is_none(),
            "readable": about.readable.iter().map(|range| readable(range, at)).collect::<Vec<_>>(),
            "rows": children.map(|child| self.row(child, largest)).collect::<Vec<_>>(),
            "first": here("from", b"").filter(|_| !self.is_first_page),
            "order": self.order,
            "orders": Value::from_iter(["", "keys", "live", "history", "changed"].map(|it| (it, here("sort", it.as_bytes())))),
            "is_full": self.page.as_ref().is_some_and(|page| page.children.len() == ROWS as usize),
            "compared": units::count(SORTED_MAX as u64),
            "has_next": next.is_some(),
            "next": next.and_then(|next| here("from", next)),
            "watch": here("live", b"1"),
            "changes": link("changes", &[("prefix", prefix)]).filter(|_| self.is_live),
            "restore": shell::command("kvctl undelete", prefix, &flags).filter(|_| !prefix.is_empty()),
        })
    }
}

impl Keys {
    fn row(&self, child: &Child, largest: u64) -> Value {
        let (size, at) = (child.size.unwrap_or_default(), self.at.as_bytes());
        let directory = self.prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
        let name =
            child.path.get(directory..).filter(|name| !name.is_empty()).unwrap_or(&child.path);
        let (screen, parameter) =
            if child.is_directory { ("keys", "prefix") } else { ("key", "key") };
        json!({
            "name": units::key(name),
            "link": link(screen, &[(parameter, &child.path), ("at", at)]),
            "is_directory": child.is_directory,
            "is_deleted": size.keys == 0,
            "keys": units::count(size.keys),
            "live": units::size(size.live_bytes),
            "history": (size.history_bytes > 0).then(|| units::size(size.history_bytes)),
            "weight": (size.live_bytes + size.history_bytes) as f64 / largest.max(1) as f64,
            "revision": child.mod_revision,
        })
    }
}

/// The parts of a path, each with a link to the keys that begin with it.
pub(super) fn crumbs(path: &[u8], at: &[u8]) -> Vec<Value> {
    let slashes = (1..path.len()).filter(|at| path[*at] == b'/' && at + 1 < path.len());
    let ends =
        slashes.map(|at| at + 1).take(CRUMBS_MAX).chain((!path.is_empty()).then_some(path.len()));
    let mut crumbs = vec![json!({ "name": "All keys", "link": link("keys", &[("at", at)]) })];
    let mut begin = 0;
    for end in ends {
        let link = link("keys", &[("prefix", &path[..end]), ("at", at)]);
        crumbs.push(json!({ "name": units::key(&path[begin..end]), "link": link }));
        begin = end;
    }
    crumbs
}

/// A range that the viewer may read. Only a key or a prefix has a page.
fn readable(Range { key, range_end }: &Range, at: &[u8]) -> Value {
    if range_end.is_empty() {
        return json!({ "name": units::key(key), "link": link("key", &[("key", key), ("at", at)]) });
    }
    if live::range(key).1 == range_end {
        return json!({ "name": units::key(key), "link": link("keys", &[("prefix", key), ("at", at)]) });
    }
    let (from, to) = (shell::word(key), shell::word(range_end));
    json!({ "command": match &range_end[..] {
        b"\0" => format!("kvctl get --keys-only --from-key -- {from}"),
        _ => format!("kvctl get --keys-only -- {from} {to}"),
    } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_split_after_its_slashes() {
        let names = |path: &[u8]| {
            crumbs(path, b"").into_iter().skip(1).map(|it| it["name"].clone()).collect::<Vec<_>>()
        };
        assert_eq!(names(b"/a//b/"), ["/a/", "/", "b/"]);
        assert_eq!(names(b"a/b"), ["a/", "b"]);
        assert!(names(b"").is_empty());
    }
}
