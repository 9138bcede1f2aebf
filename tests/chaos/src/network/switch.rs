//! Decides whether each packet is delivered, dropped or delayed. It does no I/O and reads no clock.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{CLIENTS, Link, Network};

/// The limit for all delayed packets together. Further packets on slow links are dropped.
const MAX_DELAYED_BYTES: usize = 64 << 20;

/// Has one port for each member, and a last port for the clients.
pub(super) struct Switch {
    members: usize,
    /// Indexed by sender, then receiver. A missing link is healthy.
    links: Vec<Vec<Link>>,
    random: StdRng,
    /// Port and packet, by arrival time. The serial number in the key keeps equal times in order.
    delayed: BTreeMap<(Instant, u64), (usize, Vec<u8>)>,
    delayed_bytes: usize,
    harmed: u64,
}

impl Switch {
    pub(super) fn new(members: usize, seed: u64) -> Self {
        Self {
            members,
            links: Vec::new(),
            random: StdRng::seed_from_u64(seed),
            delayed: BTreeMap::new(),
            delayed_bytes: 0,
            harmed: 0,
        }
    }

    pub(super) fn set(&mut self, links: Vec<Vec<Link>>) {
        self.links = links;
    }

    pub(super) fn harmed(&self) -> u64 {
        self.harmed
    }

    /// Takes a packet from a port. Returns the destination port if the packet must be delivered now.
    pub(super) fn accept(&mut self, from: usize, packet: &[u8], now: Instant) -> Option<usize> {
        let to = self.destination(packet)?;
        let link = self.links.get(from).and_then(|row| row.get(to)).copied().unwrap_or_default();
        if link == Link::default() {
            return Some(to);
        }
        let latency = self.latency(link);
        if latency == Some(Duration::ZERO) {
            return Some(to);
        }
        self.harmed += 1;
        let due = now.checked_add(latency?)?;
        if self.delayed_bytes + packet.len() <= MAX_DELAYED_BYTES {
            self.delayed_bytes += packet.len();
            self.delayed.insert((due, self.harmed), (to, packet.to_vec()));
        }
        None
    }

    /// The arrival time of the next delayed packet.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.delayed.first_key_value().map(|((due, _), _)| *due)
    }

    /// Removes a delayed packet that is due, and returns it with its destination port.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(usize, Vec<u8>)> {
        let (to, packet) = self.delayed.first_entry().filter(|next| next.key().0 <= now)?.remove();
        self.delayed_bytes -= packet.len();
        Some((to, packet))
    }

    /// The latency of one packet, or `None` if the packet is lost.
    fn latency(&mut self, link: Link) -> Option<Duration> {
        if link.is_cut || self.random.random_range(0..100) < link.loss_percent {
            return None;
        }
        link.delay.checked_add(self.random.random_range(Duration::ZERO..=link.jitter))
    }

    fn destination(&self, packet: &[u8]) -> Option<usize> {
        let [version, .., a, b, c, d] = *packet.first_chunk::<20>()?;
        if version >> 4 != 4 {
            return None;
        }
        match Ipv4Addr::new(a, b, c, d) {
            CLIENTS => Some(self.members),
            address => (0..self.members).find(|&member| Network::address(member) == address),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const TICK: Duration = Duration::from_millis(10);

    fn packet(to: Ipv4Addr) -> Vec<u8> {
        [&[0x45; 16][..], &to.octets()].concat()
    }

    /// Two members. Only the link from 0 to 1 is faulty.
    fn switch(link: Link) -> Switch {
        let mut switch = Switch::new(2, 1);
        switch.set(vec![vec![Link::default(), link], vec![Link::default(); 2]]);
        switch
    }

    #[test]
    fn a_cut_affects_one_direction_and_no_client() {
        let mut switch = switch(Link { is_cut: true, ..Link::default() });
        let mut send = |from, to| switch.accept(from, &packet(to), Instant::now());
        assert_eq!(send(0, Network::address(1)), None);
        assert_eq!(send(1, Network::address(0)), Some(0));
        assert_eq!(send(0, CLIENTS), Some(2));
        assert_eq!(send(2, Network::address(1)), Some(1));
        assert_eq!((switch.harmed(), switch.next_due()), (1, None));
    }

    #[test]
    fn unroutable_packets_are_ignored() {
        let mut switch = switch(Link::default());
        let mut ipv6 = packet(CLIENTS);
        ipv6[0] = 0x60;
        for packet in [vec![], vec![0x45; 19], ipv6, packet(Network::address(2))] {
            assert_eq!(switch.accept(0, &packet, Instant::now()), None);
        }
        assert_eq!(switch.harmed(), 0);
    }

    #[test]
    fn loss_drops_its_share() {
        let mut switch = switch(Link { loss_percent: 30, ..Link::default() });
        for _ in 0..10_000 {
            switch.accept(0, &packet(Network::address(1)), Instant::now());
        }
        assert!((2_800..3_200).contains(&switch.harmed()), "{}", switch.harmed());
    }

    #[test]
    fn latency_is_between_the_delay_and_the_delay_plus_jitter() {
        let mut switch = switch(Link { delay: TICK, jitter: TICK * 2, ..Link::default() });
        let now = Instant::now();
        for _ in 0..100 {
            assert_eq!(switch.accept(0, &packet(Network::address(1)), now), None);
        }
        let arrived =
            [1, 2, 3].map(|ticks| iter::from_fn(|| switch.pop_due(now + TICK * ticks)).count());
        assert!(arrived[0] == 0 && arrived[1] > 25 && arrived[2] > 25, "{arrived:?}");
        assert_eq!(switch.next_due(), None);
    }

    #[test]
    fn the_queue_of_delayed_packets_is_bounded() {
        let mut switch = switch(Link { delay: TICK, ..Link::default() });
        let now = Instant::now();
        let mut large = packet(Network::address(1));
        large.resize(MAX_DELAYED_BYTES / 16, 0);
        for _ in 0..20 {
            switch.accept(0, &large, now);
        }
        assert_eq!(iter::from_fn(|| switch.pop_due(now + TICK)).count(), 16);
        assert_eq!(switch.delayed_bytes, 0);
    }
}
