//! The state of all members, from their status and their metrics.

mod figures;
mod reading;
mod view;

pub use self::figures::{BACKUP_STEPS, Backups, Damage, Figures, Leadership, Rates};
pub use self::reading::{Answer, Reading, Seen};
pub use self::view::{Alarm, EXACT_MAX, Row, State, View, name};
