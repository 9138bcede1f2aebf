//! etcd's feature gates. kvd always does what most of them enable; unknown names are refused.

use std::net::IpAddr;

use super::args::Given;
use super::{ConfigError, Url, Warning, flags};

/// Gates accepted with any value: members always compare their whole state, the remaining time of leases always
/// survives a change of leader, and there is only one way to defragment and to run a transaction.
const ANY: [&str; 9] = [
    "AllBeta",
    "CompactHashCheck",
    "FastLeaseKeepAlive",
    "InitialCorruptCheck",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "PriorityRequest",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];

/// The gate that has a member call its peers from the address that it advertises.
const LOCAL_ADDRESS: &str = "SetMemberLocalAddr";

/// Sets [`LOCAL_ADDRESS`] if that is not given itself.
const ALL_ALPHA: &str = "AllAlpha";

/// The address from which this member calls its peers; `None` if the system chooses it. As in etcd, it is the first
/// advertised one that is neither loopback nor the wildcard.
pub(super) fn peer_source(
    given: &Given,
    advertised: &[String],
    warnings: &mut Vec<Warning>,
) -> Result<Option<IpAddr>, ConfigError> {
    if !sets_local_address(given)? {
        return Ok(None);
    }
    let mut addresses =
        advertised.iter().filter_map(|url| Url::parse(url).ok()?.host.parse::<IpAddr>().ok());
    let found = addresses.find(|address| !address.is_loopback() && !address.is_unspecified());
    if found.is_none() {
        let message = "SetMemberLocalAddr has no effect, because these peer URLs have no address other than loopback";
        warnings.extend(Warning::of_all(message, advertised));
    }
    Ok(found)
}

/// Reads `--feature-gates`: `A=true,B=false`.
fn sets_local_address(given: &Given) -> Result<bool, ConfigError> {
    let (mut own, mut of_all) = (None, false);
    let invalid = |message: String| Err(ConfigError::Invalid(message));
    for gate in given.text("feature-gates").split(',').map(str::trim) {
        if gate.is_empty() {
            continue;
        }
        let Some((name, value)) = gate.split_once('=') else {
            return invalid(format!("missing bool value for {gate}"));
        };
        let (name, value) = (name.trim(), value.trim());
        if ![LOCAL_ADDRESS, ALL_ALPHA].contains(&name) && !ANY.contains(&name) {
            return invalid(format!("unrecognized feature gate: {name}"));
        }
        match flags::parse_bool(value) {
            None => return invalid(format!("invalid value of {name}={value}, err: parse error")),
            Some(is_on) if name == LOCAL_ADDRESS => own = Some(is_on),
            Some(is_on) if name == ALL_ALPHA => of_all = is_on,
            Some(_) => {}
        }
    }
    Ok(own.unwrap_or(of_all))
}
