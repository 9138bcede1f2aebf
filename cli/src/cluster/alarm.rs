//! `alarm`: lists and disarms alarms.

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_client::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse};

use crate::command::no_dry_run;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{MESSAGE_FORMATS, Outcome, Reply};

/// Command-line arguments.
#[derive(Args)]
#[command(disable_help_subcommand = true)]
pub(crate) struct Alarm {
    #[command(subcommand)]
    command: AlarmCommand,
}

#[derive(Subcommand)]
enum AlarmCommand {
    /// List the alarms of all members
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Disarm all alarms; if the cause of an alarm remains, it is raised again
    Disarm {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
}

impl Alarm {
    /// The alarms that would be disarmed.
    pub(crate) async fn preview(&self, global: &Global) -> Result<String, Failure> {
        self.check()?;
        let AlarmCommand::Disarm { .. } = self.command else { return Err(no_dry_run()) };
        let alarms = global.client()?.alarm_list().await?.alarms;
        let shown = |alarm: &AlarmMember| {
            format!("\n  {} of member {:x}", alarm.alarm().as_str_name(), alarm.member_id)
        };
        let lines: String = alarms.iter().map(shown).collect();
        Ok(match alarms.is_empty() {
            true => "change nothing: there is no alarm".to_owned(),
            false => format!("disarm these alarms:{lines}"),
        })
    }

    fn check(&self) -> Result<(), Failure> {
        let (name, arguments) = match &self.command {
            AlarmCommand::List { arguments } => ("list", arguments),
            AlarmCommand::Disarm { arguments } => ("disarm", arguments),
        };
        if arguments.is_empty() {
            return Ok(());
        }
        Err(Failure::bad_args(format!("alarm {name} command accepts no arguments")))
    }

    pub(crate) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        self.check()?;
        global.allow(&MESSAGE_FORMATS)?;
        let client = global.client()?;
        let listed = client.alarm_list().await?;
        let reply = match self.command {
            AlarmCommand::List { .. } => listed,
            AlarmCommand::Disarm { .. } => {
                // Without a header, like etcd's client when it combines several responses.
                let mut disarmed = AlarmResponse::default();
                for alarm in listed.alarms {
                    let request = AlarmRequest {
                        action: AlarmAction::Deactivate.into(),
                        member_id: alarm.member_id,
                        alarm: alarm.alarm,
                    };
                    let answer = client.alarm(request).await?;
                    disarmed.alarms.extend(answer.alarms);
                }
                disarmed
            }
        };
        Ok(Outcome::printed(Reply::Alarms(reply).print(global)))
    }
}
