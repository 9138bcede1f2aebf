//! Turns a new connection to another member into one for [`Frames`], by HTTP's way to change the protocol of a connection.
//!
//! A proxy between the members may refuse that; the member behind it then gets calls instead.

use std::error::Error;
use std::io;

use http::header::{CONNECTION, HOST, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kvd_core::ids::MemberId;
use kvd_net::transport::BoxIo;
use tonic::body::Body;
use tonic::{Code, Status};

use super::frames::Frames;
use super::pool::{CallError, Peers};

/// The path at which members accept frames with entries.
pub const APPENDS: &str = "/kvd/peer/appends";

/// The same for the proposals of a follower.
pub const PROPOSALS: &str = "/kvd/peer/proposals";

/// The same for a follower's questions for a read index.
pub const READS: &str = "/kvd/peer/reads";

/// The same for a follower's renewals of leases.
pub const RENEWALS: &str = "/kvd/peer/renewals";

/// The same for reports on how well a member could lead.
pub const REPORTS: &str = "/kvd/peer/reports";

/// The protocol's name.
pub const PROTOCOL: HeaderValue = HeaderValue::from_static("kvd-frames");

/// The header by which a member says, as it accepts a connection, that it honors the claims of forwarded proposals. A
/// process without it runs a release before 0.2.0, whatever was last heard of its member.
pub const CLAIMS: HeaderName = HeaderName::from_static("kvd-claims");

impl Peers {
    /// A new connection for frames at this path; `None` if the other end does not accept them.
    pub(super) async fn frames(
        &self,
        to: MemberId,
        urls: &[String],
        path: &'static str,
    ) -> Result<Option<Frames>, CallError> {
        let io = self.connect(to, urls).await.map_err(CallError::NotSent)?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(io)).await.map_err(not_sent)?;
        tokio::spawn(connection.with_upgrades());
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = Uri::from_static(path);
        let headers = request.headers_mut();
        *headers = self.request(to, ()).into_parts().0.into_headers();
        headers.insert(HOST, HeaderValue::from_static("member"));
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, PROTOCOL);
        let answer = sender.send_request(request).await.map_err(not_sent)?;
        if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            return self.refused(answer.headers());
        }
        if !answer.headers().contains_key(CLAIMS) {
            return Ok(None);
        }
        let upgraded = hyper::upgrade::on(answer).await.map_err(not_sent)?;
        let parts = upgraded.downcast::<TokioIo<BoxIo>>();
        let parts = parts.map_err(|_other| not_sent("another connection"))?;
        Ok(Some(Frames::new(parts.io.into_inner(), parts.read_buf).counted(self.meters().with(to))))
    }

    /// Reads the refusal in these headers. `None` if the other end does not know the path.
    fn refused(&self, headers: &HeaderMap) -> Result<Option<Frames>, CallError> {
        self.removal().hear(headers);
        match Status::from_header_map(headers) {
            Some(status) if status.code() != Code::Unimplemented => Err(status.into()),
            _ => Ok(None),
        }
    }
}

fn not_sent(cause: impl Into<Box<dyn Error + Send + Sync>>) -> CallError {
    CallError::NotSent(io::Error::other(cause))
}
