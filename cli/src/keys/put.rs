//! `put`: writes a key.

use std::ffi::OsString;
use std::io::{self, Read};

use bytes::Bytes;
use clap::Args;
use kvd_client::proto::etcdserverpb::PutRequest;
use kvd_client::{Client, Compare, Error, EtcdError};
use prost::Message as _;

use super::guarded::{self, Guarded};
use super::replies::Reply;
use super::value;
use crate::command::{DryRun, Needs, Run, bytes_of, number};
use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{MESSAGE_FORMATS, Outcome, shell};

const USAGE: &str = "put command needs 1 argument and input from stdin or 2 arguments";

/// Write a key
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl put /app/config on
  kvctl put /app/hosts --from-file /etc/hosts  # the file's bytes, unchanged
  kvctl put /app/owner $HOSTNAME --if-absent   # only one host succeeds; the others exit with 1")]
pub(crate) struct Put {
    #[command(flatten)]
    write: Write,
    /// Read the value from a file, byte for byte; `-` is stdin
    #[arg(long, value_name = "FILE")]
    from_file: Option<OsString>,
    /// Write only if the key does not exist; otherwise exit with 1
    #[arg(long)]
    if_absent: bool,
}

/// The arguments that also an operation of a transaction can have.
#[derive(Args)]
pub(crate) struct Write {
    /// Key and value; a value that is not given is read from stdin
    #[arg(value_name = "KEY [VALUE]")]
    arguments: Vec<OsString>,
    /// ID of the lease to attach the key to, in hexadecimal
    #[arg(long, value_name = "ID", default_value = "0", hide_default_value = true)]
    lease: String,
    /// Print the previous value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the current value
    #[arg(long)]
    ignore_value: bool,
    /// Keep the current lease
    #[arg(long)]
    ignore_lease: bool,
}

impl Run for Put {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&MESSAGE_FORMATS)?;
        let request = self.request(global.called)?;
        let response = if self.if_absent {
            let key = request.key.clone();
            match guarded::put(global, Compare::absent(key.clone()), request).await? {
                Guarded::Written(response) => response,
                Guarded::Refused(current) => return Err(exists(&key, current.as_ref())),
            }
        } else {
            let (writer, size) = (global.writer().await?, request.encoded_len());
            let response = writer.put_request(request).await;
            response.map_err(|error| Failure::of_write(error, size))?
        };
        Ok(Outcome::printed(Reply::Put(&response).print(global.printer)))
    }
}

impl Put {
    /// The change that the command would make.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let request = self.request(global.called)?;
        let client = global.client()?;
        if self.if_absent
            && let Some(current) = client.get(request.key.clone()).await?
        {
            return Err(exists(&request.key, Some(&current)));
        }
        preview(&client, &request).await
    }

    fn request(&self, called: Name) -> Result<PutRequest, Failure> {
        if self.if_absent && (self.write.ignore_value || self.write.ignore_lease) {
            return Err(Failure::bad_args(
                "--if-absent writes a new key, which has no value or lease to keep",
            ));
        }
        let Some(file) = &self.from_file else { return self.write.request(|| stdin(called)) };
        if self.write.ignore_value || self.write.arguments.len() != 1 {
            return Err(Failure::bad_args("--from-file needs the key alone, without a value"));
        }
        let value = value::read(file)?;
        self.write.request(|| Ok(Some(value)))
    }
}

impl Write {
    /// The request. An operation of a transaction has no other source for a missing value.
    pub(crate) fn request(
        &self,
        missing_value: impl FnOnce() -> Result<Option<Bytes>, Failure>,
    ) -> Result<PutRequest, Failure> {
        let (key, values) = self.arguments.split_first().ok_or_else(|| Failure::bad_args(USAGE))?;
        if self.ignore_value && !values.is_empty() {
            return Err(Failure::bad_args(
                "put command needs only 1 argument when 'ignore-value' is set",
            ));
        }
        let value = match values.first() {
            _ if self.ignore_value => Bytes::new(),
            Some(value) => bytes_of(value),
            None => missing_value()?.ok_or_else(|| Failure::bad_args(USAGE))?,
        };
        let lease = number::hexadecimal(&self.lease).map_err(|reason| {
            Failure::bad_args(format!("bad lease ID ({reason}), expecting ID in Hex"))
        })?;
        Ok(PutRequest {
            key: bytes_of(key),
            value,
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

/// Describes the change that a put would make. Fails like the put if the key or the lease is missing.
pub(super) async fn preview(client: &Client, request: &PutRequest) -> Result<String, Failure> {
    let PutRequest { key, value, lease, ignore_value, ignore_lease, .. } = request;
    let current = client.get(key.clone()).await?;
    if *lease != 0 && client.lease_time_to_live(*lease, false).await?.ttl < 0 {
        return Err(Error::Etcd(EtcdError::LeaseNotFound).into());
    }
    let (key, value) = (shell::word(key), value::shown(value));
    let change = match current {
        None if *ignore_value || *ignore_lease => {
            return Err(Error::Etcd(EtcdError::KeyNotFound).into());
        }
        None => format!("create {key} with the value {value}"),
        Some(_) if *ignore_value => format!("write {key} again with its current value"),
        Some(now) => {
            let (old, revision) = (value::shown(&now.value), now.mod_revision);
            format!("change {key} from {old}, written at revision {revision}, to {value}")
        }
    };
    Ok(match *lease {
        0 => change,
        lease => format!("{change}, attached to lease {lease:016x}"),
    })
}

fn exists(key: &[u8], current: Option<&kvd_client::proto::mvccpb::KeyValue>) -> Failure {
    let (key, value) = (shell::word(key), current.map(|kv| value::shown(&kv.value)));
    let value = value.map(|value| format!(" with the value {value}")).unwrap_or_default();
    Failure::error(format!("{key} exists already{value}; nothing was written"))
}

/// Reads stdin to its end. Empty input counts as no value. In place of etcdctl, only the server limits the size.
fn stdin(called: Name) -> Result<Option<Bytes>, Failure> {
    let value = if called.is_etcds() {
        let mut value = Vec::new();
        io::stdin().lock().read_to_end(&mut value).map_or(Bytes::new(), |_size| value.into())
    } else {
        value::read("-".as_ref())?
    };
    Ok(Some(value).filter(|value| !value.is_empty()))
}
