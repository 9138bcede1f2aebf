//! Users and quotas of a run.

use anyhow::{Context as _, ensure};
use kvd_check::FinalRead;
use kvd_client::{Error, EtcdError};
use kvd_proto::authpb::Permission;
use kvd_proto::authpb::permission::Type;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::quota::scope::Of;
use kvd_proto::quota::{Limits, QuotaListRequest, QuotaSetRequest, Scope};

use super::{Cluster, RECOVERY_TIME};

/// The user of the workloads, and its role.
pub(crate) const USER: &str = "workload";

/// The password of both users.
pub(crate) const PASSWORD: &str = "secret";

/// Prefixes with their limits of keys. A group of the workload `set` has more keys than its quota allows.
const QUOTAS: [(&str, u64); 3] = [("data/", 1_000_000), ("data/set/", 50), ("lease/", 1_000_000)];

impl Cluster {
    /// Adds root and [`USER`], who may read and write all keys, and turns authentication on.
    pub(super) fn add_users(&self) -> anyhow::Result<()> {
        let (client, every) = (&self.client, || b"\0"[..].into());
        for name in ["root", USER] {
            let (name, password) = (|| name.to_owned(), || PASSWORD.to_owned());
            let user = || pb::AuthUserAddRequest {
                name: name(),
                password: password(),
                ..Default::default()
            };
            self.insist(|| client.user_add(user()))?;
            self.insist(|| client.role_add(pb::AuthRoleAddRequest { name: name() }))?;
            let grant = || pb::AuthUserGrantRoleRequest { user: name(), role: name() };
            self.insist(|| client.user_grant_role(grant()))?;
        }
        let all =
            Permission { perm_type: Type::Readwrite.into(), key: every(), range_end: every() };
        let grant = pb::AuthRoleGrantPermissionRequest { name: USER.to_owned(), perm: Some(all) };
        self.insist(|| client.role_grant_permission(grant.clone()))?;
        self.insist(|| client.auth_enable(pb::AuthEnableRequest {}))
    }

    /// Sets the [`QUOTAS`].
    pub(super) fn add_quotas(&self) -> anyhow::Result<()> {
        QUOTAS.into_iter().try_for_each(|(prefix, keys)| {
            let scope = Some(Scope { of: Some(Of::Prefix(prefix.into())) });
            let limits = Some(Limits { keys: Some(keys), ..Limits::default() });
            let request = QuotaSetRequest { scope, limits };
            self.insist(|| self.client.quota_set(request.clone()))
        })
    }

    /// Checks that all members count the same usage, which is that of their last keys and within the limits.
    pub(crate) fn check_quotas(&self, finals: &[FinalRead]) -> anyhow::Result<()> {
        let mut first = None;
        for (at, read) in finals.iter().enumerate() {
            let mut listed = Vec::new();
            self.retry(RECOVERY_TIME, || {
                listed =
                    self.runtime.block_on(self.client(at)?.quota_list(QuotaListRequest {}))?.quotas;
                Ok(true)
            })?;
            for (prefix, limit) in QUOTAS {
                let scope = Some(Scope { of: Some(Of::Prefix(prefix.into())) });
                let quota = listed.iter().find(|it| it.scope == scope);
                let used = quota
                    .with_context(|| format!("m{at} has lost the quota of {prefix}"))?
                    .used_keys;
                let keys =
                    read.kvs.iter().filter(|kv| kv.key.starts_with(prefix.as_bytes())).count();
                ensure!(
                    used == keys as u64 && used <= limit,
                    "m{at} counts {used} of {limit} keys in {prefix}, and has {keys}"
                );
            }
            let first = first.get_or_insert_with(|| listed.clone());
            ensure!(*first == listed, "m0 lists {first:?}, and m{at} lists {listed:?}");
        }
        Ok(())
    }

    /// Repeats a call until it has succeeded; an earlier attempt may have, without a response.
    fn insist<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn() -> F,
    ) -> anyhow::Result<()> {
        self.retry(RECOVERY_TIME, || match self.runtime.block_on(call()) {
            Ok(_) | Err(Error::Etcd(EtcdError::UserAlreadyExist | EtcdError::RoleAlreadyExist)) => {
                Ok(true)
            }
            Err(error) => Err(error.into()),
        })
    }
}
