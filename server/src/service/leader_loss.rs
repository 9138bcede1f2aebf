//! Detects that this member has no leader, for streams that must end then.

use std::time::Duration;

use kvd_member::node::Node;

/// Number of checks in a row that must find no leader.
const LOOKS: u32 = 3;

/// Returns when the member had no leader at three checks in a row, one election timeout apart.
pub(crate) async fn leader_lost(node: &Node) {
    let pause = Duration::from_millis(node.limits().election_ms);
    let mut misses = Misses::default();
    loop {
        tokio::time::sleep(pause).await;
        if misses.look(node.leader().is_some()) {
            return;
        }
    }
}

/// Number of checks that found no leader since the last one that found one.
#[derive(Default)]
struct Misses(u32);

impl Misses {
    /// Counts a check. Returns whether the leader is lost.
    fn look(&mut self, has_leader: bool) -> bool {
        self.0 = if has_leader { 0 } else { self.0 + 1 };
        self.0 >= LOOKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_looks_in_a_row_must_miss() {
        let mut misses = Misses::default();
        let told = [true, false, false, true, false, false, false].map(|leads| misses.look(leads));
        assert_eq!(told, [false, false, false, false, false, false, true]);
    }
}
