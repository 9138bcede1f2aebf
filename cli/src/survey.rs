//! Asks all members for their status and their metrics at the same time. `top` shows the result, `doctor` judges it, and
//! `cluster rolling-restart` waits for it.

mod census;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kvd_client::proto::etcdserverpb::{Member, StatusResponse};
use kvd_client::{Client, Error};
use kvd_inspect::survey::{Answer, Figures, Reading, Row, Seen, View};
use tokio::time::{Instant, timeout};

use crate::connect::diagnosis::certificate_remedy;
use crate::connect::metrics;
use crate::failure::Failure;
use crate::global::Global;

/// How long a member may take to answer. A slower one counts as silent, so that the others are shown in time.
const PATIENCE: Duration = Duration::from_secs(2);

/// Reads the cluster's state again and again.
pub(crate) struct Reader<'a> {
    global: &'a Global,
    client: Client,
    patience: Duration,
    /// The origin of the answers' times.
    begun: Instant,
    members: Vec<Member>,
    /// Where each member last answered.
    routes: BTreeMap<u64, Route>,
}

/// An endpoint, and the connection to it.
#[derive(Clone)]
struct Route {
    endpoint: String,
    client: Client,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(global: &'a Global) -> Result<Self, Failure> {
        let patience = global.options.request_timeout.min(PATIENCE);
        let client = global.client()?.with_timeout(patience);
        // Until a member says who else there is.
        let member = |endpoint: &String| Member {
            client_ur_ls: vec![endpoint.clone()],
            ..Member::default()
        };
        let members = global.options.endpoints.iter().map(member).collect();
        Ok(Self {
            global,
            client,
            patience,
            begun: Instant::now(),
            members,
            routes: BTreeMap::new(),
        })
    }

    pub(crate) async fn read(&mut self) -> Reading {
        // A member without a leader answers, too. In a cluster that has not begun, the list is empty.
        if let Ok(list) = self.client.member_list_serializable().await
            && !list.members.is_empty()
        {
            self.members = list.members;
        }
        let found = join_all(self.members.iter().map(|member| self.ask(member))).await;
        self.routes.clear();
        let mut reading = Reading::new();
        for (seen, route) in found {
            self.routes.extend(route.map(|route| (seen.id, route)));
            reading.push(seen);
        }
        let answering: Vec<_> = self.routes.values().map(|route| route.endpoint.clone()).collect();
        if !answering.is_empty() {
            // The next list then comes from a member that answers, even if those in --endpoints are gone. These
            // addresses were used just now, so they are valid.
            let _valid = self.client.set_endpoints(answering);
        }
        let leaders = reading.iter().flat_map(|seen| &seen.answer).map(|it| it.status.leader);
        if leaders.min().unwrap_or(0) == 0 {
            self.complete(&mut reading).await;
        }
        reading
    }

    async fn ask(&self, member: &Member) -> (Seen, Option<Route>) {
        let (route, status) = match self.find(member).await {
            Ok(found) => found,
            Err(reason) => return (self.ask_without_leader(member, reason).await, None),
        };
        let text = self.metrics(&route.client, &route.endpoint).await;
        let figures = text.map(|text| Figures::parse(&text));
        let id = status.header.unwrap_or_default().member_id;
        let answer = Answer { status, figures, facts: None, at: self.begun.elapsed() };
        (Seen { id, ..Seen::new(member, Ok(answer)) }, Some(route))
    }

    pub(crate) async fn metrics(&self, client: &Client, endpoint: &str) -> Option<String> {
        timeout(self.patience, metrics::read(&self.global.encryption, client, endpoint))
            .await
            .ok()?
            .ok()
    }

    /// A login needs a quorum, but the metrics need no login. If any member has listed the members, logins work.
    async fn ask_without_leader(&self, member: &Member, reason: String) -> Seen {
        let answer = async {
            let endpoint = member.client_ur_ls.first().filter(|_| member.id == 0)?;
            let text = self.metrics(&self.client.at(endpoint).ok()?, endpoint).await?;
            Answer::without_leader(&text, self.begun.elapsed())
        };
        let answer = answer.await.ok_or(reason);
        let header = answer.as_ref().ok().and_then(|answer| answer.status.header);
        Seen { id: header.map_or(member.id, |it| it.member_id), ..Seen::new(member, answer) }
    }

    /// Finds an endpoint at which the member answers. Its own addresses may be out of reach from here, and then one of
    /// --endpoints may lead to it.
    async fn find(&self, member: &Member) -> Result<(Route, StatusResponse), String> {
        let own = &member.client_ur_ls;
        let known = self.routes.get(&member.id);
        let routes = match known {
            Some(known) => vec![known.clone()],
            None => {
                let others = self.global.options.endpoints.iter().filter(|it| !own.contains(it));
                let all = own.iter().chain(others.filter(|_| member.id != 0));
                let route = |endpoint: &String| {
                    let client = self.client.at(endpoint)?;
                    Ok(Route { endpoint: endpoint.clone(), client })
                };
                all.map(route).collect::<Result<_, _>>().map_err(reason)?
            }
        };
        let asked = routes.into_iter().map(|route| async {
            let status = route.client.status(&route.endpoint).await;
            (route, status)
        });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let mut silent = match own.is_empty() {
            true => "it has not started yet".to_owned(),
            false => "another member answers at its address".to_owned(),
        };
        while let Some((route, status)) = asked.next().await {
            match status {
                Ok(status)
                    if [0, status.header.unwrap_or_default().member_id].contains(&member.id) =>
                {
                    return Ok((route, status));
                }
                // The other endpoints are those of other members.
                Err(error) if known.is_some() || own.contains(&route.endpoint) => {
                    silent = reason(error);
                }
                _ => {}
            }
        }
        Err(silent)
    }
}

/// The endpoints of the members that do not answer because a certificate is refused, each with its remedy.
pub(crate) async fn refused_certificates<'a>(
    global: &Global,
    view: &'a View,
) -> Vec<(&'a str, &'static str)> {
    let examine = async |row: &'a Row| {
        Some((&*row.endpoint, certificate_remedy(&row.endpoint, &global.encryption).await?))
    };
    let silent = view.rows.iter().filter(|row| row.state.is_err());
    join_all(silent.map(examine)).await.into_iter().flatten().collect()
}

fn reason(error: Error) -> String {
    match error {
        Error::Unavailable { last } => last,
        error => error.to_string(),
    }
}
