//! `--dry-run`: says what a command would change in the cluster.
//!
//! A preview is made only of reads and shares no code with the command's writes. Commands without one are refused.

use crate::command::no_dry_run;
use crate::commands::Action;
use crate::failure::Failure;
use crate::global::{Format, Global};
use crate::output::Outcome;
use crate::output::terminal::inline;

impl Action {
    /// Says what the command would change, and changes nothing.
    pub(super) async fn preview(self, global: &Global) -> Result<Outcome, Failure> {
        match self {
            Self::Migrate(command) => command.preview(global).await,
            // It lists the keys.
            Self::Undelete(command) => command.run(global).await,
            _ => {
                global.allow(&[Format::Simple])?;
                let change = self.change(global).await?;
                let text = format!("This would {change}\nNothing was changed (--dry-run).\n");
                Ok(Outcome::printed(text))
            }
        }
    }

    async fn change(&self, global: &Global) -> Result<String, Failure> {
        match self {
            Self::Put(command) => command.preview(global).await,
            Self::Cas(command) => command.preview(global).await,
            Self::Del(command) => command.preview(global).await,
            Self::Txn(command) => command.preview(global).await,
            Self::Compaction(command) => command.preview(global).await,
            Self::Member(command) => command.preview(global).await.map(inline),
            Self::MoveLeader(command) => command.preview(global).await.map(inline),
            Self::Alarm(command) => command.preview(global).await,
            Self::Defrag(command) => command.preview(global).await,
            Self::Downgrade(command) => command.preview(global).await,
            Self::Auth(command) => command.preview(global).await.map(inline),
            Self::User(command) => command.preview(global).await.map(inline),
            Self::Role(command) => command.preview(global).await.map(inline),
            Self::Lease(command) => command.preview(global).await,
            _ => Err(no_dry_run()),
        }
    }
}
