//! The commands that the operator runs next, for the set-up that the survivor reports.

use kvd_client::proto::members::{FactsReply, KnownMember, Part, Setup};
use kvd_inspect::survey::{Row, View};
use kvd_inspect::{doctor, shell};

use super::Recover;
use crate::global::Global;

/// The command that acts, with the flags of this one. A member of 0.3.0 does not tell its set-up.
pub(super) fn commands(global: &Global, flags: &Recover, bump: Option<u64>, row: &Row) -> String {
    let mut words = vec![format!("--endpoints={}", word(&global.options.endpoints.join(",")))];
    words.extend(
        flags.backups.iter().map(|it| format!("--backups={}", word(&it.to_string_lossy()))),
    );
    words.extend(flags.without_backups.then(|| "--without-backups".to_owned()));
    words.extend(flags.members_given_up().map(|name| format!("--without={}", word(name))));
    words.extend(flags.keep_revision.then(|| "--keep-revision".to_owned()));
    words.extend(bump.map(|bump| format!("--bump-revision={bump}")));
    let command = |(setup, data_dir): (Setup, &str)| {
        let prefix = match setup {
            Setup::Systemd => "systemd:".to_owned(),
            Setup::Kubeadm => "kubeadm:".to_owned(),
            Setup::Helm if row.name.is_empty() => "Helm: kubectl exec -it POD --".to_owned(),
            Setup::Helm => format!("Helm: kubectl exec -it {} --", word(&row.name)),
        };
        format!(
            "  {prefix} kvctl cluster recover {} --data-dir={}\n",
            words.join(" "),
            word(data_dir)
        )
    };
    let usual = [
        (Setup::Systemd, "/var/lib/kvd"),
        (Setup::Kubeadm, "/var/lib/etcd"),
        (Setup::Helm, "/var/lib/kvd/data"),
    ];
    facts(row).map_or_else(|| usual.map(command).concat(), |it| command((it.setup(), &it.data_dir)))
}

/// One line for each member at a new address.
pub(super) fn moved(view: &View) -> String {
    doctor::moved(view)
        .map(|it| format!("{} has moved to {}\n", word(&it.name), urls(it)))
        .collect()
}

/// The steps that bring the lost members back, from the survivor's facts before the recovery.
pub(super) fn way_back(row: &Row) -> String {
    const JOIN: &str = "Add new members with `kvctl member token` and `kvctl member join`.\n";
    let Some(facts) = facts(row) else { return JOIN.to_owned() };
    let mut text =
        if facts.setup() == Setup::Systemd { JOIN } else { "Bring the others back.\n" }.to_owned();
    let kvctl = match facts.setup() {
        Setup::Helm => format!("kubectl exec {} -- kvctl", word(&row.name)),
        _ => format!("kvctl --endpoints={}", word(&row.endpoint)),
    };
    if let Some(own) = facts.own.as_ref().filter(|_| facts.has_moved) {
        text += &format!(
            "First store its new peer URL:\n  {kvctl} member update {:x} --peer-urls={}\n",
            own.id,
            urls(own)
        );
    }
    text += match facts.setup() {
        Setup::Systemd => {
            "A lost member returns with its old flags. If its --initial-cluster lacks a present member, give it the settings \
             that `member add` prints. One at a time:\n"
        }
        Setup::Kubeadm => {
            "Under kubeadm, a lost node joins again. `kubeadm reset` deletes its data. One at a time:\n"
        }
        Setup::Helm => {
            "Under Helm, a lost pod returns with a new volume. This deletes its data. One at a time:\n"
        }
    };
    let mut lost = Vec::from_iter(facts.members.iter().filter(|it| it.id != row.id));
    lost.sort_by_key(|it| (it.part() == Part::Learner, &it.name));
    for member in lost {
        let name = if member.name.is_empty() { "NAME".to_owned() } else { word(&member.name) };
        let learner = if member.part() == Part::Learner { " --learner" } else { "" };
        let add = format!("{kvctl} member add {name}{learner} --peer-urls={}", urls(member));
        // The disk is emptied first: a supervisor may start the member right after its addition, and then it is a voter.
        let steps = match facts.setup() {
            Setup::Systemd => vec![
                format!("on {name}: run `systemctl stop kvd`, and move `member` out of its data directory"),
                add,
                format!("on {name}: run `systemctl start kvd`"),
            ],
            Setup::Kubeadm => vec![
                format!("on {name}: run `kubeadm reset`"),
                format!("kubectl delete node {name}"),
                "kubeadm token create --print-join-command --certificate-key \"$(kubeadm init phase upload-certs --upload-certs | tail -n1)\"".to_owned(),
                format!("on {name}: run the printed `kubeadm join`"),
            ],
            Setup::Helm => vec![
                format!("kubectl delete pvc data-{name} --wait=false"),
                format!("kubectl delete pod {name}"),
                add,
 format!("kubectl wait --for=condition=Ready --timeout=10m pod/{name}"),
            ],
        };
        text.extend(steps.iter().map(|step| format!("  {step}\n")));
    }
    text
}

fn facts(row: &Row) -> Option<&FactsReply> {
    row.state.as_ref().ok()?.facts.as_ref()
}

fn urls(member: &KnownMember) -> String {
    word(&member.peer_urls.join(","))
}

fn word(text: &str) -> String {
    shell::word(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use kvd_client::proto::insight::{MemberSurvey, SurveyReply};

    use super::*;

    #[test]
    fn a_disk_is_emptied_before_its_member_is_added() {
        for (setup, emptied, added) in [
            (Setup::Systemd, "move `member`", "member add b"),
            (Setup::Kubeadm, "b: run `kubeadm reset`", "`kubeadm join`"),
            (Setup::Helm, "delete pod b", "member add b"),
        ] {
            let members = vec![KnownMember { id: 2, name: "b".to_owned(), ..Default::default() }];
            let facts = Some(FactsReply { members, setup: setup.into(), ..Default::default() });
            let members = vec![MemberSurvey {
                facts,
                status: Some(Default::default()),
                ..Default::default()
            }];
            let text =
                way_back(&View::of_survey(&SurveyReply { members, ..Default::default() }).rows[0]);
            assert!(text.find(emptied).unwrap() < text.find(added).unwrap(), "{text}");
        }
    }
}
