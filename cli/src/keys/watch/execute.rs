//! Runs a command for an event, and reports its failure in etcdctl's words.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use kvd_client::proto::mvccpb::Event;

use crate::compat::quote::quote;
use crate::system::{ending, not_started};

/// Runs the command and waits for it. Returns a line for stderr if it fails.
pub(super) async fn execute(
    program: &OsStr,
    arguments: &[OsString],
    revision: i64,
    event: &Event,
) -> Option<String> {
    let kv = event.kv.clone().unwrap_or_default();
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", quote(event.r#type().as_str_name().as_bytes()))
        .env("ETCD_WATCH_KEY", quote(&kv.key))
        .env("ETCD_WATCH_VALUE", quote(&kv.value));
    // On a blocking thread, so that the connection stays alive meanwhile.
    let status = tokio::task::spawn_blocking(move || command.status()).await;
    let reason = match status {
        Ok(Ok(status)) if status.success() => return None,
        Ok(Ok(status)) => ending(status),
        Ok(Err(error)) => not_started(program, &error),
        Err(error) => error.to_string(),
    };
    let quoted = [program].into_iter().chain(arguments.iter().map(OsString::as_os_str));
    let quoted: Vec<String> = quoted.map(|word| quote(word.as_bytes())).collect();
    Some(format!("command [{}] error ({reason})", quoted.join(" ")))
}
