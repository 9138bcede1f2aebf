//! Fills a store up to its quota, and frees space again.

use anyhow::{Context as _, bail};
use kvd_check::{DeleteRequest, KeyRange, Outcome, PutRequest, Request};
use kvd_client::proto::etcdserverpb as pb;
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_kit::wait::TIMEOUT;

use crate::operator::site::{Ended, SOME_WRITES, Site};

/// Size of each value in bytes; a server accepts at most 1.5 MiB.
const VALUE_BYTES: usize = 1_000_000;
/// More than fit into the quota.
const VALUES_MAX: usize = 200;

/// Fills the quota, deletes, compacts, and disarms.
pub(super) fn fill(site: &mut Site) -> anyhow::Result<Ended> {
    let mut said = None;
    for number in 0..VALUES_MAX {
        let value = vec![b'v'; VALUE_BYTES];
        let put = PutRequest::of(format!("q/{number}"), value);
        site.load.ask(Request::Put(put));
        let alarms = site.load.run(|client| async move { client.alarm_list().await });
        if let Some(alarm) = alarms.ok().and_then(|reply| reply.alarms.into_iter().next()) {
            said = Some(format!("alarm {:?} after {number} MB", alarm.alarm()));
            break;
        }
    }
    let said = said.context("the quota was never full")?;
    let keys = KeyRange::prefix(b"q/");
    let delete = Request::DeleteRange(DeleteRequest { keys, prev_kv: false });
    let Outcome::Answered { revision, .. } = site.load.ask(delete) else {
        bail!("a full store refuses to delete")
    };
    let compacted = site.load.ask(Request::Compact { revision });
    if !matches!(compacted, Outcome::Answered { .. }) {
        bail!("a full store refuses to compact: {compacted:?}");
    }
    disarm(site)?;
    site.load.pulse.wait(SOME_WRITES, TIMEOUT).context("after room was made")?;
    Ok(Ended::Refused(said))
}

/// Runs `alarm disarm`; a real etcd frees the space only with an additional defragmentation.
fn disarm(site: &Site) -> anyhow::Result<()> {
    if site.is_etcd {
        for endpoint in site.endpoints() {
            site.load.run(|client| async move { client.defragment(&endpoint).await })?;
        }
    }
    site.until("no alarm is left", || {
        let reply = site.load.run(|client| async move { client.alarm_list().await })?;
        for alarm in &reply.alarms {
            let (member_id, alarm) = (alarm.member_id, alarm.alarm);
            let action = AlarmAction::Deactivate.into();
            let request = pb::AlarmRequest { action, member_id, alarm };
            site.load.run(|client| async move { client.alarm(request).await })?;
        }
        Ok(reply.alarms.is_empty().then_some(()))
    })
}
