//! `alarm`: lists and disarms alarms.

use clap::{Args, Subcommand};
use kvd_client::proto::etcdserverpb::alarm_request::AlarmAction;
use kvd_client::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse};
use prost::Message as _;
use serde_json::json;

use crate::command::{DryRun, Needs, Run, no_dry_run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::fields::Fields;
use crate::output::json::Object;
use crate::output::own_json::{self, id};
use crate::output::{Format, MESSAGE_FORMATS, Outcome, Printer, REFUSED, line};

/// List and clear alarms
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
    /// Clear all alarms; if the cause of an alarm remains, it is raised again
    Disarm {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
}

impl Run for Alarm {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> = DryRun::Would(|it, global| Box::pin(it.preview(global)));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        self.check()?;
        global.printer.allow(&MESSAGE_FORMATS)?;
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
        Ok(Outcome::printed(print(global.printer, &reply)))
    }
}

impl Alarm {
    /// The alarms that would be disarmed.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        self.check()?;
        match self.command {
            AlarmCommand::List { .. } => return Err(no_dry_run()),
            AlarmCommand::Disarm { .. } => {}
        }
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
}

fn print(printer: Printer, response: &AlarmResponse) -> Vec<u8> {
    let AlarmResponse { header, alarms } = response;
    let kind = |alarm: &AlarmMember| alarm.alarm().as_str_name();
    match printer.format {
        Format::Simple => {
            // Like protobuf's text format, including the blank at the end.
            let text = |alarm: &AlarmMember| match alarm.member_id {
                0 => format!("alarm:{} ", kind(alarm)),
                member => format!("memberID:{member} alarm:{} ", kind(alarm)),
            };
            alarms.iter().map(text).flat_map(line).collect()
        }
        Format::Fields => Fields::new(printer)
            .header(*header)
            .each(alarms, |out, alarm| {
                out.id("MemberID", alarm.member_id).field("AlarmType", kind(alarm)).end_item()
            })
            .end(),
        Format::Json => {
            let object = |alarm: &AlarmMember| {
                Object::new().int("memberID", alarm.member_id).int("alarm", alarm.alarm)
            };
            Object::response(*header).list("alarms", alarms.iter().map(object)).line()
        }
        Format::Own => {
            let object =
                |it: &AlarmMember| json!({ "member_id": id(it.member_id), "alarm": kind(it) });
            let alarms: Vec<_> = alarms.iter().map(object).collect();
            own_json::response(*header, json!({ "alarms": alarms }))
        }
        Format::Protobuf => response.encode_to_vec(),
        Format::Table => REFUSED,
    }
}
