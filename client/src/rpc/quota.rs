//! Quotas and rate limits for prefixes and users. Only kvd's servers support them. A prefix is a whole one, also for a
//! client with a namespace.

use kvd_proto::quota::quotas_client::QuotasClient;
use kvd_proto::quota::{
    QuotaListReply, QuotaListRequest, QuotaRemoveReply, QuotaRemoveRequest, QuotaSetReply,
    QuotaSetRequest,
};

use super::unary;
use crate::client::{Call, Client};
use crate::error::Error;

unary! { QuotasClient:
    /// Adds a quota, or changes its limits.
    writes quota_set(QuotaSetRequest) -> QuotaSetReply;
    /// Removes a quota.
    writes quota_remove(QuotaRemoveRequest) -> QuotaRemoveReply;
    /// Lists all quotas with their usage; linearizable.
    reads quota_list(QuotaListRequest) -> QuotaListReply;
}
