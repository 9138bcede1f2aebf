//! `plan`: how many failures a cluster of this size survives, and how many servers it needs.

use clap::Args;
use kvd_config::Topology;
use serde_json::json;

use crate::command::{DryRun, Needs, Run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{Format, Outcome, own_json};

/// More servers than any cluster has; the answer for them would be of no use.
const COUNT_MAX: i64 = 1000;

/// Sizes in the general table.
const SIZES: std::ops::RangeInclusive<u32> = 1..=9;

/// Show how many failures a cluster survives, and how many servers it needs
///
/// Without options, this shows all usual sizes.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl plan
  kvctl plan --control-planes 2 --balancers 1 --workers 2
  kvctl plan --topology external --control-planes 3")]
pub(crate) struct Plan {
    /// Servers of the Kubernetes control plane
    #[arg(long, visible_aliases = ["nodes", "masters"], value_name = "N", value_parser = clap::value_parser!(u32).range(1..=COUNT_MAX))]
    control_planes: Option<u32>,
    /// Members of the store [default: one on each control plane's server, or 3 with --topology=external]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=COUNT_MAX))]
    members: Option<u32>,
    /// Servers that are only load balancers
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=COUNT_MAX))]
    balancers: Option<u32>,
    /// Servers that only run workloads
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=COUNT_MAX))]
    workers: u32,
    /// Where members run: `stacked` on the control plane's servers, `external` on their own
    #[arg(long, value_name = "stacked|external", default_value = "stacked")]
    topology: Topology,
}

/// The servers and members that the options describe.
struct Design {
    topology: Topology,
    control_planes: u32,
    members: u32,
    balancers: Option<u32>,
    workers: u32,
}

impl Run for Plan {
    const NEEDS: Needs = Needs::Files;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        global.printer.allow(&[Format::Simple, Format::Own])?;
        let is_own = global.printer.format == Format::Own;
        let Some(design) = self.design()? else {
            return Ok(Outcome::printed(if is_own { sizes_as_json() } else { sizes() }));
        };
        Ok(Outcome::printed(if is_own { design.json() } else { design.text() }))
    }
}

impl Plan {
    /// The described cluster, if anything is described.
    fn design(&self) -> Result<Option<Design>, Failure> {
        let is_external = self.topology == Topology::External;
        let is_described = self.control_planes.or(self.members).or(self.balancers).is_some();
        if !is_described && !is_external && self.workers == 0 {
            return Ok(None);
        }
        let members = match (self.members, self.control_planes) {
            (Some(members), Some(servers)) if !is_external && members > servers + 1 => {
                return Err(Failure::bad_args(
                    "with --topology=stacked, each member but one witness needs a control plane's server: use fewer members, or --topology=external",
                ));
            }
            (Some(members), _) => members,
            (None, Some(servers)) if !is_external => servers,
            (None, _) => 3,
        };
        let control_planes = self.control_planes.unwrap_or(members);
        let (balancers, workers) = (self.balancers, self.workers);
        Ok(Some(Design { topology: self.topology, control_planes, members, balancers, workers }))
    }
}

fn majority(members: u32) -> u32 {
    members / 2 + 1
}

fn survived(members: u32) -> u32 {
    members - majority(members)
}

fn sizes() -> String {
    let mut text = "members  must agree  may fail\n".to_owned();
    for members in SIZES {
        let (majority, survived) = (majority(members), survived(members));
        let row = format!("{members:<7}  {majority:<10}  {survived:<8}  {}", remark(members));
        text += row.trim_end();
        text.push('\n');
    }
    text + "An even number survives no more failures than the odd number before it.\n"
}

fn remark(members: u32) -> &'static str {
    match members {
        1 => "for tests",
        3 => "usual",
        5 => "also survives a failure during maintenance",
        7.. if members % 2 == 1 => "slower, because more members must agree",
        _ => "",
    }
}

fn sizes_as_json() -> String {
    let size = |members| json!({ "members": members, "majority": majority(members), "may_fail": survived(members) });
    own_json::line(&SIZES.map(size).collect())
}

impl Design {
    fn servers(&self) -> u32 {
        self.control_planes + self.store_servers() + self.balancers.unwrap_or(0) + self.workers
    }

    /// Servers that run only a member. The witness of a stacked cluster shares a balancer's server, if there is one.
    fn store_servers(&self) -> u32 {
        match self.topology {
            Topology::External => self.members,
            Topology::Stacked => {
                self.members.saturating_sub(self.control_planes + self.balancers.unwrap_or(0))
            }
        }
    }

    fn text(&self) -> String {
        let Self { control_planes, members, workers, .. } = self;
        let balancers = self.balancers.unwrap_or(0);
        let mut parts = vec![format!("{control_planes} for the control plane")];
        let others = [
            (self.store_servers(), "for the store"),
            (balancers, "to balance connections"),
            (*workers, "for workloads"),
        ];
        parts.extend(others.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{n} {what}")));
        let mut text = format!("servers: {} ({})\n", self.servers(), parts.join(", "));
        let (majority, survived) = (majority(*members), survived(*members));
        text += &format!("members: {members}; {majority} must agree, so {survived} may fail\n");
        self.advice().iter().for_each(|advice| text += &format!("- {advice}\n"));
        text
    }

    fn json(&self) -> String {
        own_json::line(&json!({
            "topology": self.topology.to_string(),
            "servers": self.servers(),
            "members": self.members,
            "majority": majority(self.members),
            "may_fail": survived(self.members),
            "advice": self.advice(),
        }))
    }

    /// The changes after which no single failure stops the cluster.
    fn advice(&self) -> Vec<String> {
        let mut advice = Vec::new();
        match self.members {
            1 => advice.push("One member survives no failure: use three.".to_owned()),
            2 => advice.push(
                "Both members must run, so two survive no failure. Add a third on the balancer's server or far away, with `witness: true` in the description for `kvctl generate`. It gets --avoid-leadership and serves no clients, and then any one of the three may fail."
                    .to_owned(),
            ),
            members if members % 2 == 0 => advice.push(format!(
                "{members} members survive no more failures than {}: use one less or one more.",
                members - 1
            )),
            members if members > 7 => advice.push(
                "More than seven members make each write slower: let others be learners.".to_owned(),
            ),
            _ => {}
        }
        if self.control_planes == 1 {
            advice.push("One control plane survives no failure: use two or three.".to_owned());
        }
        if self.balancers == Some(1) {
            advice.push(
                "If the only balancer fails, clients reach nothing behind it: use two with a virtual address, or give clients all members' addresses."
                    .to_owned(),
            );
        }
        advice
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        plan: Plan,
    }

    fn design(options: &str) -> Design {
        let words = ["plan"].into_iter().chain(options.split(' '));
        Line::parse_from(words).plan.design().unwrap().unwrap()
    }

    #[test]
    fn a_majority_must_run() {
        let survived: Vec<u32> = SIZES.map(survived).collect();
        assert_eq!(survived, [0, 0, 1, 1, 2, 2, 3, 3, 4]);
        assert!(sizes().contains("\n5        3           2         also survives"), "{}", sizes());
    }

    #[test]
    fn an_external_store_needs_its_own_servers() {
        assert_eq!(design("--nodes 3").servers(), 3);
        assert_eq!(design("--nodes 3 --topology external").servers(), 6);
        assert_eq!(design("--topology external --members 5 --nodes 2").servers(), 7);
    }

    #[test]
    fn two_servers_a_balancer_and_two_workers_need_a_third_vote() {
        let five = design("--masters 2 --balancers 1 --workers 2");
        let text = five.text();
        assert!(text.starts_with("servers: 5 (2 for the control plane, 1 to balance"), "{text}");
        assert!(
            text.contains("2 must agree, so 0 may fail") && text.contains("--avoid-leadership")
        );
        assert!(text.contains("only balancer"));
        assert_eq!(design("--masters 2 --members 3 --balancers 1 --workers 2").servers(), 5);
        assert_eq!(design("--masters 2 --members 3").servers(), 3);
        assert!(design("--nodes 3 --balancers 2").advice().is_empty());
        assert!(design("--nodes 4").advice()[0].contains("no more failures than 3"));
    }
}
