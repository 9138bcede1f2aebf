//! `get --stream`: a range that the server sends in pieces. In the simple format, each piece is printed when it arrives,
//! so that memory does not grow with the range. The other formats have one frame around all keys.

use std::ops::ControlFlow;

use kvd_client::proto::etcdserverpb::{RangeRequest, RangeResponse};
use kvd_client::{Code, Error, RangeStream};

use crate::compat::name;
use crate::failure::Failure;
use crate::global::{Format, Global};
use crate::output::{self, Outcome, Reply};

pub(super) async fn run(
    global: &Global,
    request: RangeRequest,
    values_only: bool,
) -> Result<Outcome, Failure> {
    let mut stream = global.client()?.range_stream(request).await.map_err(explained)?;
    if global.format != Format::Simple {
        let response = whole(&mut stream).await?;
        return Ok(Outcome::printed(Reply::Get { response, values_only }.print(global)));
    }
    while let Some(response) = stream.next().await.map_err(explained)? {
        let piece = Reply::Get { response, values_only }.print(global);
        if let ControlFlow::Break(outcome) = output::now(&piece)? {
            return Ok(outcome);
        }
    }
    Ok(Outcome::printed(""))
}

/// All pieces as one answer. Only the last piece has the header and the counts.
async fn whole(stream: &mut RangeStream) -> Result<RangeResponse, Failure> {
    let mut whole = RangeResponse::default();
    while let Some(mut piece) = stream.next().await.map_err(explained)? {
        whole.kvs.append(&mut piece.kvs);
        whole = RangeResponse { kvs: whole.kvs, ..piece };
    }
    Ok(whole)
}

/// Servers before etcd 3.7 do not have this call, and no server has it for every kind of range.
fn explained(error: Error) -> Failure {
    let is_missing = matches!(error, Error::Refused { code: Code::Unimplemented, .. });
    let mut failure = Failure::from(error);
    if is_missing {
        if name::is_etcds() {
            failure.text = format!("rpc error: code = Unimplemented desc = {}", failure.text);
        }
        failure.detail = Some("the server cannot stream this range: leave out --stream".to_owned());
    }
    failure
}
