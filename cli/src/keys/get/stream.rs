//! `get --stream`: a range that the server sends in pieces. In the simple format, each piece is printed when it arrives,
//! so that memory does not grow with the range. The other formats have one frame around all keys.

use kvd_client::proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvd_client::{Code, Error, RangeStream};

use crate::compat::name::Name;
use crate::failure::Failure;
use crate::global::Global;
use crate::keys::replies::Reply;
use crate::output::{self, Format, Outcome};

pub(super) async fn run(
    global: &Global,
    request: RangeRequest,
    values_only: bool,
) -> Result<Outcome, Failure> {
    let failed = |error| explained(global.called, error);
    let mut stream = global.client()?.range_stream(request).await.map_err(failed)?;
    if global.printer.format != Format::Simple {
        let response = whole(&mut stream).await.map_err(failed)?;
        return Ok(Outcome::printed(
            Reply::Get { response: &response, values_only }.print(global.printer),
        ));
    }
    while let Some(response) = stream.next().await.map_err(failed)? {
        let piece = Reply::Get { response: &response, values_only }.print(global.printer);
        output::now(global.called, &piece)?;
    }
    Ok(Outcome::printed(""))
}

/// All pieces as one answer. Only the last piece has the header and the counts.
async fn whole(stream: &mut RangeStream) -> Result<RangeResponse, Error> {
    let mut whole = RangeResponse::default();
    while let Some(mut piece) = stream.next().await? {
        whole.kvs.append(&mut piece.kvs);
        whole = RangeResponse { kvs: whole.kvs, ..piece };
    }
    Ok(whole)
}

/// Servers before etcd 3.7 do not have this call, and no server has it with bounds on revisions.
fn explained(called: Name, error: Error) -> Failure {
    let is_missing = matches!(error, Error::Refused { code: Code::Unimplemented, .. });
    let mut failure = Failure::from(error);
    if is_missing {
        if called.is_etcds() {
            failure.text = format!("rpc error: code = Unimplemented desc = {}", failure.text);
        }
        failure.detail = Some("the server cannot stream this range: leave out --stream".to_owned());
    }
    failure
}
