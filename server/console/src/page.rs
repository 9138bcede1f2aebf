//! Answers the request for a screen: reads its data, and renders it inside the frame that all pages share.

use std::sync::{Arc, LazyLock};

use axum::extract::State;
use axum::response::{Html, IntoResponse as _, Response};
use http::StatusCode;
use http::request::Parts;
use kvd_proto::insight::{AboutReply, AboutRequest};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::api::{Api, Viewer};
use crate::guard::Settings;
use crate::link::Query;
use crate::trouble::{Trouble, in_time};
use crate::units;

/// Pages that are made at the same time. Further requests wait, until their timeout.
const PAGES_MAX: usize = 8;

macro_rules! templates {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../templates/", $name, ".html")))),*] };
}

static TEMPLATES: LazyLock<Result<Environment<'static>, minijinja::Error>> = LazyLock::new(|| {
    let (mut jinja, mut syntax) = (Environment::new(), SyntaxConfig::builder());
    syntax.trim_blocks(true).lstrip_blocks(true);
    jinja.set_syntax(syntax.build()?);
    jinja.set_auto_escape_callback(|_| AutoEscape::Html);
    let all = templates!(
        "frame", "parts", "trouble", "login", "cluster", "load", "keys", "key", "leases"
    );
    for (name, source) in all {
        jinja.add_template(name, source)?;
    }
    Ok(jinja)
});

/// What all requests share.
pub(crate) struct Console {
    api: Api,
    settings: Settings,
    pages: Arc<Semaphore>,
}

impl Console {
    pub(crate) fn new(api: Api, settings: Settings) -> Self {
        Self { api, settings, pages: Arc::new(Semaphore::new(PAGES_MAX)) }
    }

    /// The only way from a request to the cluster.
    pub(crate) fn viewer(&self, request: &Parts) -> Result<Viewer, Trouble> {
        self.settings
            .admits(&request.headers)
            .then(|| self.api.viewer(request))
            .ok_or(Trouble::Locked)
    }
}

/// The data of a page.
pub(crate) trait Screen: Sized + Send + 'static {
    /// The name of its template.
    const TEMPLATE: &'static str;
    /// Its entry in the navigation.
    const SECTION: &'static str;

    /// Reads the data. No call may need a quorum.
    fn read(
        viewer: &Viewer,
        about: &AboutReply,
        query: &Query,
    ) -> impl Future<Output = Result<Self, Trouble>> + Send;

    /// The values for its template; pure.
    fn values(&self, about: &AboutReply) -> Value;
}

/// Answers with a screen, or with the reason why it cannot be shown.
pub(crate) async fn show<S: Screen>(
    State(console): State<Arc<Console>>,
    request: Parts,
) -> Response {
    let query = Query::parse(request.uri.query().unwrap_or_default());
    let (mut turn, mut known) = (None, None);
    let screen = in_time(async {
        let viewer = console.viewer(&request)?;
        let about = known.insert(viewer.insight().about(AboutRequest {}).await?.into_inner());
        turn = Arc::clone(&console.pages).acquire_owned().await.ok();
        S::read(&viewer, about, &query).await
    })
    .await;
    // A large value takes milliseconds, which a member's clients must not wait for.
    let page = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        page(known.as_ref(), &screen)
    });
    page.await.unwrap_or_else(|error| failed(&error))
}

fn page<S: Screen>(about: Option<&AboutReply>, screen: &Result<S, Trouble>) -> Response {
    let (status, template, mut values) = match screen {
        Ok(screen) => {
            (StatusCode::OK, S::TEMPLATE, about.map_or(json!({}), |about| screen.values(about)))
        }
        // A browser's first request never has the token or the key, so that is no error. The script repeats it with them.
        Err(Trouble::Login) => (StatusCode::OK, "login", json!({ "needs": "token" })),
        Err(locked @ Trouble::Locked) => {
            (StatusCode::OK, "trouble", json!({ "needs": "key", "text": locked.text() }))
        }
        Err(trouble) => {
            let may_pass = matches!(trouble, Trouble::Unavailable(_));
            (trouble.status(), "trouble", json!({ "text": trouble.text(), "may_pass": may_pass }))
        }
    };
    values["section"] = S::SECTION.into();
    values["about"] = about.map_or(Value::Null, frame);
    let templates = TEMPLATES.as_ref().map_err(ToString::to_string);
    let text = templates.and_then(|all| {
        all.get_template(template)
            .and_then(|it| it.render(Serde(&values)))
            .map_err(|it| it.to_string())
    });
    text.map_or_else(|error| failed(&error), |text| (status, Html(text)).into_response())
}

fn frame(about: &AboutReply) -> Value {
    json!({
        "member": units::name(&about.name),
        "user": units::name(&about.user),
        "revision": about.header.unwrap_or_default().revision,
        "time": units::clock(about.now_ms),
        "stale": about.stale_ms.map(units::span),
    })
}

fn failed(error: &dyn std::fmt::Display) -> Response {
    let text = format!("the page could not be rendered: {error}\n");
    (StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_templates_compile() {
        TEMPLATES.as_ref().unwrap();
    }
}
