//! The load of a cluster, its causes, and what the cluster stores. Only kvd's servers support these calls, and none needs a
//! quorum. Keys and prefixes are whole ones, also for a client with a namespace.

use kvd_proto::insight::insight_client::InsightClient;
use kvd_proto::insight::{
    AboutReply, AboutRequest, ChangesReply, ChangesRequest, ChildrenReply, ChildrenRequest,
    LeasesReply, LeasesRequest, LoadReply, LoadRequest, SizesReply, SizesRequest, SurveyReply,
    SurveyRequest,
};

use super::unary;
use crate::client::{Call, Client};
use crate::error::Error;

unary! { InsightClient:
    /// Returns the member that answers, the age of its data, and the keys that the caller may read.
    reads about(AboutRequest) -> AboutReply;
    /// Returns the state of all members, and the recent leaders.
    reads survey(SurveyRequest) -> SurveyReply;
    /// Returns the requests that all members have served, by client and by prefix. Needs the role `root`.
    reads load(LoadRequest) -> LoadReply;
    /// Returns the prefixes that store the most. Needs the role `root`.
    reads sizes(SizesRequest) -> SizesReply;
    /// Lists one level of the tree of keys.
    reads children(ChildrenRequest) -> ChildrenReply;
    /// Lists the changes of a key that are not compacted.
    reads changes(ChangesRequest) -> ChangesReply;
    /// Lists leases, locks and elections, as far as the caller may read their keys.
    reads leases(LeasesRequest) -> LeasesReply;
}
