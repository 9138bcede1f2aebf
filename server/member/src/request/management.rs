//! Prepares changes of users, roles and alarms for the log.

use kvd_core::command::Command;
use kvd_core::excess::check_command;

use crate::error::RequestError;
use crate::node::Node;

impl Node {
    /// Refuses a command that exceeds a limit or that a member could not read, and chooses its form in the log.
    pub(crate) async fn prepare(&self, command: &mut Command) -> Result<(), RequestError> {
        if check_command(&self.view(), command).is_err() {
            // A client may have made room a moment ago, through another member.
            check_command(&self.barrier().await?, command)?;
        }
        if let Command::Auth(change) = command {
            self.ensure_auth_is_known().await?;
            self.keep_token_key_private(change).await;
        }
        Ok(())
    }
}
