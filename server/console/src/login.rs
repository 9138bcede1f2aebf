//! Exchanges a user's name and password for the cluster's own token.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use http::request::Parts;
use kvd_proto::etcdserverpb::AuthenticateRequest;
use kvd_proto::etcdserverpb::auth_client::AuthClient;
use tonic::Code;

use crate::link::Query;
use crate::page::Console;
use crate::trouble::{Trouble, in_time};

/// The longest form.
const FORM_BYTES_MAX: usize = 16 << 10;

/// Answers with the token as plain text.
pub(crate) async fn log_in(
    State(console): State<Arc<Console>>,
    request: Parts,
    body: Body,
) -> Response {
    let token = in_time(async {
        let viewer = console.viewer(&request)?;
        let form = to_bytes(body, FORM_BYTES_MAX).await;
        let form =
            form.map_err(|error| Trouble::Invalid(format!("The form cannot be read: {error}")))?;
        let form = Query::parse(&String::from_utf8_lossy(&form));
        let login =
            AuthenticateRequest { name: form.text("name"), password: form.text("password") };
        match AuthClient::new(viewer).authenticate(login).await {
            Err(status) if status.code() == Code::ResourceExhausted => Err(Trouble::Invalid(
                "Too many logins have failed or wait. Try again later.".to_owned(),
            )),
            answer => Ok(answer?.into_inner().token),
        }
    });
    match token.await {
        Ok(token) => token.into_response(),
        // The member's own copy of the users may have a password that was changed since.
        Err(trouble @ Trouble::Unavailable(_)) => {
            (trouble.status(), format!("A login needs a quorum. {}", trouble.text()))
                .into_response()
        }
        Err(trouble) => (trouble.status(), trouble.text().to_owned()).into_response(),
    }
}
