//! A store that reaches its quota, or fills its volumes.

use std::ops::Range;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use kvd_check::{DeleteRequest, KeyRange, PutRequest, Request};
use kvd_cluster::disk::Filler;
use kvd_proto::etcdserverpb::AlarmRequest;
use kvd_proto::etcdserverpb::alarm_request::AlarmAction;
use rand::{Rng as _, RngExt as _};

use super::Nemesis;
use crate::cluster::{RECOVERY_TIME, flags};
use crate::workload::Session;

/// The size of the values that fill a store.
const FILL_BYTES: usize = 1_000_000;

/// Such values that fit into the quota.
const FILL_VALUES: usize = 16;

/// The free bytes that a volume has when it begins to fill. The file system keeps 16 MiB of them for itself.
const LEFT_BYTES: Range<u64> = 40 << 20..100 << 20;

impl Nemesis<'_> {
    /// Lowers the quota to a little more than the store has, fills it, frees the space, and raises it again.
    pub(super) fn fill_store(&mut self) -> Result<()> {
        let mut bytes = 0;
        self.cluster.retry(RECOVERY_TIME, || {
            for endpoint in &self.cluster.options.endpoints {
                bytes =
                    bytes.max(self.runtime.block_on(self.cluster.client.status(endpoint))?.db_size);
            }
            Ok(true)
        })?;
        let (members, quota) =
            (0..self.cluster.seats.len(), usize::try_from(bytes)? + FILL_VALUES * FILL_BYTES);
        let before: Vec<_> =
            members.clone().map(|at| self.member(at).arguments().to_vec()).collect();
        members.clone().for_each(|at| {
            flags::set(self.member(at).arguments_mut(), "quota-backend-bytes", quota)
        });
        self.restart_in_turn()?;
        self.fill_to_alarm(quota / FILL_BYTES)?;
        self.free()?;
        members.zip(before).for_each(|(at, flags)| *self.member(at).arguments_mut() = flags);
        self.restart_in_turn()
    }

    fn fill_to_alarm(&self, values: usize) -> Result<()> {
        let (cluster, session) = (&self.cluster, Session::roaming(self.shared)?);
        let ask =
            |request| self.runtime.block_on(session.ask(request)).map_err(|why| anyhow!("{why:?}"));
        let alarms = || anyhow::Ok(self.runtime.block_on(cluster.client.alarm_list())?.alarms);
        let mut written = 0;
        let filled = cluster.retry(RECOVERY_TIME, || {
            let number = self.shared.unique();
            let value = format!("{number} {}", "v".repeat(FILL_BYTES));
            written += usize::from(
                ask(Request::Put(PutRequest::of(format!("fill/{number}"), value))).is_ok(),
            );
            Ok(written > 2 * values || !alarms()?.is_empty())
        });
        filled.context("filling the store")?;
        ensure!(written <= 2 * values, "the store took twice its quota");
        Ok(())
    }

    /// Leaves each member a random number of free bytes, writes values of random sizes until one is refused, and frees
    /// the space. The volumes stay small until all members serve again.
    pub(super) fn fill_volumes(&mut self) -> Result<()> {
        let mut fillers = Vec::new();
        for seat in &self.cluster.seats {
            let disk = seat.disk.as_ref().context("no disk of its own")?;
            fillers.push(disk.leave(self.random.random_range(LEFT_BYTES))?);
        }
        let (session, largest) =
            (Session::roaming(self.shared)?, FILL_BYTES >> self.random.random_range(0..4));
        let (random, mut written) = (&mut self.random, 0);
        while written < 2 * LEFT_BYTES.end {
            let (number, mut noise) =
                (self.shared.unique(), vec![0; random.random_range(1..largest)]);
            random.fill_bytes(&mut noise);
            written += noise.len() as u64;
            let value = [format!("{number} ").into_bytes(), noise].concat();
            let put = Request::Put(PutRequest::of(format!("fill/{number}"), value));
            let refusal = self.runtime.block_on(session.ask(put)).err();
            if refusal.is_some_and(|why| format!("{why:?}").contains("space exceeded")) {
                self.free()?;
                for at in 0..self.cluster.seats.len() {
                    self.cluster.wait_serving(at, RECOVERY_TIME)?;
                }
                return fillers.into_iter().try_for_each(Filler::remove);
            }
        }
        bail!("no write was refused on full volumes")
    }

    /// etcd's recipe for a full store: delete, compact, defragment, disarm.
    fn free(&self) -> Result<()> {
        let (cluster, session) = (&self.cluster, Session::roaming(self.shared)?);
        let ask =
            |request| self.runtime.block_on(session.ask(request)).map_err(|why| anyhow!("{why:?}"));
        let alarms = || anyhow::Ok(self.runtime.block_on(cluster.client.alarm_list())?.alarms);
        let mut revision = 0;
        let deleted = cluster.retry(RECOVERY_TIME, || {
            let keys = KeyRange::prefix(b"fill/");
            revision = ask(Request::DeleteRange(DeleteRequest { keys, prev_kv: false }))?.0;
            Ok(true)
        });
        deleted.context("deleting in a full store")?;
        self.wait_witnessed(revision)?;
        let freed = cluster.retry(RECOVERY_TIME, || {
            let _may_be_compacted_already = ask(Request::Compact { revision });
            // etcd frees the space only by a defragmentation.
            for endpoint in cluster.options.endpoints.iter().filter(|_| !self.shared.orders.is_kvd)
            {
                self.runtime.block_on(cluster.client.defragment(endpoint))?;
            }
            let raised = alarms()?;
            for it in &raised {
                let action = AlarmAction::Deactivate.into();
                let request = AlarmRequest { action, member_id: it.member_id, alarm: it.alarm };
                self.runtime.block_on(cluster.client.alarm(request))?;
            }
            let put = PutRequest::of("marker", self.shared.unique().to_string());
            Ok(raised.is_empty() && ask(Request::Put(put)).is_ok())
        });
        freed.context("freeing space")
    }
}
