//! The queue to the task that serves all watches of a client, and the messages between a watch and that task.

use kvd_proto::etcdserverpb::WatchCreateRequest;
use kvd_proto::mvccpb::Event;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::error::Error;
use crate::etcd_error::EtcdError;

/// Maximum number of queued orders.
const ORDERS_MAX: usize = 64;

/// An update from a watch.
#[derive(Clone, Debug, PartialEq)]
pub enum Update {
    /// Changes: all events of one or more revisions, in order.
    Events {
        /// The last of these revisions.
        revision: i64,
        /// Ordered by revision.
        events: Vec<Event>,
    },
    /// All events up to this revision have been delivered.
    Progress {
        /// A revision of the store.
        revision: i64,
    },
    /// The next part of the history was compacted, and the watch has ended. Read the keys again, and watch from there.
    Resync {
        /// The oldest revision at which a watch can still start.
        compacted: i64,
    },
}

/// Why a watch ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchEnd {
    /// The history that the watch needs was compacted.
    #[error("{}", EtcdError::Compacted)]
    Compacted {
        /// The oldest revision at which a watch can start.
        revision: i64,
    },
    /// The server refused the watch, with this message.
    #[error("{0}")]
    Refused(String),
    /// The client cancelled the watch.
    #[error("{}", EtcdError::WatchCanceled)]
    Cancelled,
}

impl WatchEnd {
    /// The refusal, if it is one of etcd's standard errors. Some servers wrap the error's text in a sentence with its
    /// status code.
    pub fn etcd(&self) -> Option<EtcdError> {
        match self {
            Self::Compacted { .. } => Some(EtcdError::Compacted),
            Self::Cancelled => Some(EtcdError::WatchCanceled),
            Self::Refused(reason) => {
                let text = reason.split_once(" desc = ").map_or(reason.as_str(), |(_, text)| text);
                EtcdError::from_text(text)
            }
        }
    }
}

/// The watches of a client. Its task runs only while there are watches.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    orders: Mutex<Option<mpsc::Sender<Order>>>,
}

/// A request to the hub's task.
#[derive(Debug)]
pub(crate) enum Order {
    Watch { request: WatchCreateRequest, ready: oneshot::Sender<Result<Ready, Error>> },
    Progress,
}

/// A watch that a server has created.
#[derive(Debug)]
pub(crate) struct Ready {
    pub(crate) updates: mpsc::Receiver<Result<Update, WatchEnd>>,
    pub(crate) created_at: i64,
}

impl Hub {
    /// The queue of the hub's task. Calls `start` if the task is not running.
    pub(crate) fn orders(&self, start: impl FnOnce(mpsc::Receiver<Order>)) -> mpsc::Sender<Order> {
        let mut orders = self.orders.lock();
        match &*orders {
            Some(known) if !known.is_closed() => known.clone(),
            _ => {
                let (sender, queue) = mpsc::channel(ORDERS_MAX);
                start(queue);
                orders.insert(sender).clone()
            }
        }
    }
}
