//! The set of a member's background tasks. A member that lacked one of them would look healthy and do wrong: its leases
//! would not end, or its log would fill the disk. So a task that fails, panics or just returns stops the member.
//!
//! Tasks know nothing of the shutdown. The set cancels them, at any of their `.await`s.

use std::error::Error;

use futures_util::FutureExt as _;
use kvd_net::shutdown::Shutdown;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinError, JoinSet};

use crate::fatal::FatalSignal;

type Failure = Box<dyn Error + Send + Sync>;

/// The result of a task that has completed its work.
pub(super) struct Done;

/// A result of a task. Only [`Done`] is expected, and `()` is the result of a task that must never end.
pub(super) trait End: Send + 'static {
    fn check(self, name: &str) -> Result<(), Failure>;
}

impl End for Done {
    fn check(self, _name: &str) -> Result<(), Failure> {
        Ok(())
    }
}

impl End for () {
    fn check(self, name: &str) -> Result<(), Failure> {
        Err(format!("the task \"{name}\" ended unexpectedly").into())
    }
}

impl<T: End, E: Error + Send + Sync + 'static> End for Result<T, E> {
    fn check(self, name: &str) -> Result<(), Failure> {
        self?.check(name)
    }
}

/// How long a task runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// Until the member begins to stop.
    Shutdown,
    /// Until it has stopped, because the last requests or the last checkpoint need the task.
    Stopped,
}

struct Task {
    name: &'static str,
    until: Until,
    handle: AbortHandle,
}

/// The tasks of one member. Dropping the set cancels them.
#[derive(Default)]
pub(crate) struct Tasks {
    running: JoinSet<Result<(), Failure>>,
    all: Vec<Task>,
}

impl Tasks {
    pub(super) fn spawn(
        &mut self,
        name: &'static str,
        until: Until,
        runtime: &Handle,
        task: impl Future<Output: End> + Send + 'static,
    ) {
        let handle = self.running.spawn_on(task.map(move |end| end.check(name)), runtime);
        self.all.push(Task { name, until, handle });
    }

    /// Starts a task on the current runtime, until the member begins to stop.
    pub(super) fn upkeep(
        &mut self,
        name: &'static str,
        task: impl Future<Output: End> + Send + 'static,
    ) {
        self.spawn(name, Until::Shutdown, &Handle::current(), task);
    }

    /// Reports each failure of a task as fatal, and cancels the tasks at the two signals.
    pub(crate) async fn supervise(
        mut self,
        shutdown: Shutdown,
        stopped: Shutdown,
        fatal: FatalSignal,
    ) {
        for (phase, signal) in [(Until::Shutdown, &shutdown), (Until::Stopped, &stopped)] {
            tokio::select! {
                biased;
                () = signal.begun() => {}
                () = self.report_failures(&fatal) => signal.begun().await,
            }
            // Their results no longer count: one may fail because the member stops.
            for task in self.all.extract_if(.., |task| task.until == phase) {
                task.handle.abort();
            }
        }
    }

    /// Returns when no task is left.
    async fn report_failures(&mut self, fatal: &FatalSignal) {
        while let Some(ended) = self.running.join_next_with_id().await {
            let id = ended.as_ref().map_or_else(JoinError::id, |(id, _)| *id);
            let Some(task) = self.all.iter().find(|task| task.handle.id() == id) else { continue };
            match ended {
                Ok((_, Err(failure))) => fatal.raise(failure),
                Err(error) if error.is_panic() => {
                    fatal.raise(format!("the task \"{}\" panicked", task.name))
                }
                // The task is done, or its runtime ends with the process.
                Ok((_, Ok(()))) | Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    /// Why the member must stop after this task has run, if it must.
    async fn verdict(task: impl Future<Output: End> + Send + 'static) -> Option<String> {
        let mut tasks = Tasks::default();
        tasks.upkeep("test", task);
        let fatal = FatalSignal::new();
        tokio::spawn(tasks.supervise(Shutdown::new(), Shutdown::new(), fatal.clone()));
        let raised = tokio::time::timeout(Duration::from_secs(1), fatal.raised()).await;
        raised.ok().map(|reason| reason.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_task_that_is_done_may_end() {
        assert_eq!(verdict(async { Done }).await, None);
        assert_eq!(verdict(async {}).await.unwrap(), "the task \"test\" ended unexpectedly");
        let failed = async { Err::<Done, _>(std::io::Error::other("the disk is gone")) };
        assert_eq!(verdict(failed).await.unwrap(), "the disk is gone");
        let panics = async {}.map(|()| -> Done { panic!("a bug") });
        assert_eq!(verdict(panics).await.unwrap(), "the task \"test\" panicked");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_served_until_the_member_has_stopped() {
        let mut tasks = Tasks::default();
        let [upkeep, mut serving] = [Until::Shutdown, Until::Stopped].map(|until| {
            let (alive, ended) = oneshot::channel::<()>();
            tasks.spawn(
                "test",
                until,
                &Handle::current(),
                pending::<()>().map(move |()| drop(alive)),
            );
            ended
        });
        let [shutdown, stopped] = [Shutdown::new(), Shutdown::new()];
        let fatal = FatalSignal::new();
        tokio::spawn(tasks.supervise(shutdown.clone(), stopped.clone(), fatal.clone()));
        let second = Duration::from_secs(1);
        shutdown.begin();
        assert!(tokio::time::timeout(second, upkeep).await.is_ok());
        assert!(tokio::time::timeout(second, &mut serving).await.is_err());
        stopped.begin();
        assert!(tokio::time::timeout(second, serving).await.is_ok());
        assert!(fatal.raised().now_or_never().is_none());
    }
}
