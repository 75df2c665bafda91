//! Degraded links: packet loss, delay, reordering, duplication and rate limits.
//!
//! The switch routes the packets of a degraded link into a TUN device. This module drops or queues them, and
//! writes them back when they are due. The kernel forwards the packets of other links by itself.
//!
//! netem is not used because many VM kernels lack it. Offloads are disabled on the device, so that a dropped
//! packet is MTU-sized rather than 64 KiB.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    fs::File,
    io::{ErrorKind, Read, Write},
    net::Ipv4Addr,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use rswarm_netoverlay::device::{
    netns::Netns,
    tun::{self, VNET_HEADER_LEN},
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::world::rng::Rng;

/// The TUN device that degraded links are routed through.
pub(super) const DEVICE: &str = "worse";

/// The maximum number of queued packets across all links. Further packets are dropped, as in a router.
const QUEUED_PACKETS_MAX: usize = 20_000;
/// A packet that would wait longer than this for its link is lost.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(500);
const PACKET_BYTES_MAX: usize = 64 << 10;

/// The faults of one direction of a link. Probabilities are in hundredths of a percent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// How many of 10 000 packets are lost.
    pub loss: u16,
    /// How many of 10 000 packets are duplicated.
    pub duplicate: u16,
    /// The delay of each packet, in microseconds.
    pub delay_us: u32,
    /// The largest deviation from that delay, in microseconds; packets may be reordered.
    pub jitter_us: u32,
    /// The rate in bits per second; 0 is no limit.
    pub rate: u64,
}

impl Link {
    /// Whether the link has no fault.
    pub fn is_healthy(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self) -> Result<()> {
        if self.loss > 10_000 || self.duplicate > 10_000 {
            bail!("packet loss and duplication must be at most 100%");
        }
        if self.delay_us > 60_000_000 || self.jitter_us > 60_000_000 {
            bail!("the delay must be at most 1 minute");
        }
        Ok(())
    }
}

/// The human-readable form: `loss 5%, delay 20ms ± 5ms`.
impl std::fmt::Display for Link {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut parts = Vec::new();
        let percent = |hundredths: u16| f64::from(hundredths) / 100.0;
        let ms = |us: u32| f64::from(us) / 1e3;
        if self.loss > 0 {
            parts.push(format!("loss {}%", percent(self.loss)));
        }
        if self.duplicate > 0 {
            parts.push(format!("duplicates {}%", percent(self.duplicate)));
        }
        if self.delay_us > 0 || self.jitter_us > 0 {
            parts.push(format!("delay {}ms ± {}ms", ms(self.delay_us), ms(self.jitter_us)));
        }
        if self.rate > 0 {
            parts.push(format!("rate {} kbit/s", self.rate / 1000));
        }
        out.write_str(&parts.join(", "))
    }
}

/// The packet counts of degraded links since the switch started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PacketCounters {
    /// Packets that entered them.
    pub received: u64,
    /// Packets that left them, with duplicates counted twice.
    pub forwarded: u64,
}

/// Reads the kernel's counters of the device from a process's `/proc/PID/net/dev`.
pub(super) fn parse_counters(table: &str) -> PacketCounters {
    let line = table.lines().find_map(|line| line.trim_start().strip_prefix(DEVICE)?.strip_prefix(':'));
    let fields: Vec<u64> = line.unwrap_or_default().split_whitespace().flat_map(str::parse).collect();
    let field = |at: usize| fields.get(at).copied().unwrap_or(0);
    // The kernel sends what the switch's process receives.
    PacketCounters { received: field(9), forwarded: field(1) }
}

/// Decides when packets are forwarded.
pub struct Shaper {
    links: BTreeMap<(Ipv4Addr, Ipv4Addr), Link>,
    /// The time at which each link with a rate will have sent its packets.
    busy_until: BTreeMap<(Ipv4Addr, Ipv4Addr), Instant>,
    rng: Rng,
}

impl Shaper {
    /// Creates a shaper for these links, keyed by source and destination. Other packets are forwarded immediately.
    pub fn new(links: BTreeMap<(Ipv4Addr, Ipv4Addr), Link>) -> Self {
        Self { links, busy_until: BTreeMap::new(), rng: Rng::new(1) }
    }

    /// The times at which a packet that arrives `now` is forwarded: none, one, or two.
    pub fn schedule(&mut self, packet: &[u8], now: Instant) -> Vec<Instant> {
        let endpoints = endpoints_of(packet);
        let Some((endpoints, link)) =
            endpoints.and_then(|endpoints| Some((endpoints, *self.links.get(&endpoints)?)))
        else {
            return vec![now];
        };
        if self.rng.below(10_000) < u64::from(link.loss) {
            return Vec::new();
        }
        let mut sent = now;
        let length = packet.len() as u64 * 8 * 1_000_000_000;
        if let Some(nanos) = length.checked_div(link.rate) {
            let busy_until = self.busy_until.entry(endpoints).or_insert(now);
            let wait = busy_until.saturating_duration_since(now);
            if wait > QUEUE_DELAY_MAX {
                return Vec::new();
            }
            sent = now + wait + Duration::from_nanos(nanos);
            *busy_until = sent;
        }
        let copies = 1 + usize::from(self.rng.below(10_000) < u64::from(link.duplicate));
        (0..copies)
            .map(|_| {
                let delay = u64::from(link.delay_us) + self.rng.below(2 * u64::from(link.jitter_us) + 1);
                sent + Duration::from_micros(delay.saturating_sub(u64::from(link.jitter_us)))
            })
            .collect()
    }
}

/// Source and destination of an IPv4 packet.
fn endpoints_of(packet: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let header = packet.get(..20).filter(|header| header[0] >> 4 == 4)?;
    let address = |at: usize| Ipv4Addr::new(header[at], header[at + 1], header[at + 2], header[at + 3]);
    Some((address(12), address(16)))
}

/// A min-heap of packets, ordered by due time and then by arrival.
type PacketQueue = BinaryHeap<Reverse<(Instant, u64, Vec<u8>)>>;

/// The loop of the process that holds a switch. Until it is killed, it applies the faults in the lab's record,
/// and reads these again at each SIGHUP.
pub(super) fn serve(directory: &Path) -> Result<()> {
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGHUP);
    mask.thread_block().context("cannot block signals")?;
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
        .context("cannot receive signals")?;
    super::machine::announce_ready()?;

    let mut device: Option<File> = None;
    let mut shaper = Shaper::new(BTreeMap::new());
    let mut queue = PacketQueue::new();
    let mut sequence = 0;
    loop {
        let now = Instant::now();
        while queue.peek().is_some_and(|Reverse((due, ..))| *due <= now) {
            if let (Some(Reverse((.., packet))), Some(device)) = (queue.pop(), &mut device) {
                // A packet that the kernel rejects is lost, as on a wire.
                let _ = device.write(&packet);
            }
        }
        let next = queue.peek().map(|Reverse((due, ..))| due.saturating_duration_since(now));
        let next = next.map(|wait| Timespec {
            tv_sec: wait.as_secs().try_into().unwrap_or(i64::MAX),
            tv_nsec: i64::from(wait.subsec_nanos()),
        });
        let mut ready = vec![PollFd::new(&signals, PollFlags::IN)];
        ready.extend(device.as_ref().map(|device| PollFd::new(device, PollFlags::IN)));
        match poll(&mut ready, next.as_ref()) {
            Err(Errno::INTR) => continue,
            polled => polled.context("cannot wait for packets")?,
        };
        let is_ready: Vec<bool> = ready.iter().map(|fd| fd.revents().contains(PollFlags::IN)).collect();
        drop(ready);
        if is_ready[0] {
            while let Ok(Some(_)) = signals.read_signal() {}
            match read_links(directory) {
                Ok(links) => {
                    if device.is_none() && !links.is_empty() {
                        device = Some(open()?);
                    }
                    shaper = Shaper::new(links);
                }
                // The lab is being removed, or its record is being written: another signal follows.
                Err(error) => eprintln!("cannot read the link settings: {error:#}"),
            }
        }
        if is_ready.get(1) == Some(&true)
            && let Some(device) = &mut device
        {
            enqueue_packets(device, &mut shaper, &mut queue, &mut sequence)?;
        }
    }
}

fn enqueue_packets(
    device: &mut File,
    shaper: &mut Shaper,
    queue: &mut PacketQueue,
    sequence: &mut u64,
) -> Result<()> {
    let mut buffer = vec![0; VNET_HEADER_LEN + PACKET_BYTES_MAX];
    loop {
        let length = match device.read(&mut buffer) {
            Ok(length) => length,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(error).context("cannot read packets"),
        };
        let packet = &buffer[..length];
        for due in shaper.schedule(packet.get(VNET_HEADER_LEN..).unwrap_or_default(), Instant::now()) {
            if queue.len() < QUEUED_PACKETS_MAX {
                *sequence += 1;
                queue.push(Reverse((due, *sequence, packet.to_vec())));
            }
        }
    }
}

fn open() -> Result<File> {
    let namespace = Netns::current()?;
    let options = tun::Options { persist: false, offload: false, ..tun::Options::default() };
    let queue = tun::open(&namespace, DEVICE, options)?.pop().context("the device has no queue")?;
    Ok(File::from(queue))
}

fn read_links(directory: &Path) -> Result<BTreeMap<(Ipv4Addr, Ipv4Addr), Link>> {
    let record = Record::read(directory)?.context("the directory contains no lab")?;
    let subnet = record.subnet.context("the lab has no network yet")?;
    let mut links = BTreeMap::new();
    for degraded in &record.links {
        let endpoints = (record.node(&degraded.from)?.number, record.node(&degraded.to)?.number);
        links.insert((subnet.node(endpoints.0), subnet.node(endpoints.1)), degraded.link);
    }
    Ok(links)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const B: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    fn packet(from: Ipv4Addr, to: Ipv4Addr) -> Vec<u8> {
        let mut packet = vec![0; 1250];
        packet[0] = 0x45;
        packet[12..16].copy_from_slice(&from.octets());
        packet[16..20].copy_from_slice(&to.octets());
        packet
    }

    fn shaper(link: Link) -> Shaper {
        Shaper::new([((A, B), link)].into())
    }

    #[test]
    fn packets_are_lost_and_duplicated_at_the_given_rates_and_in_one_direction() {
        let now = Instant::now();
        let mut shaper = shaper(Link { loss: 2_000, duplicate: 1_000, ..Link::default() });
        let delivered: Vec<usize> = (0..10_000).map(|_| shaper.schedule(&packet(A, B), now).len()).collect();
        let count = |copies: usize| delivered.iter().filter(|delivered| **delivered == copies).count();
        assert!((1_800..2_200).contains(&count(0)), "{}", count(0));
        assert!((700..900).contains(&count(2)), "{}", count(2));
        assert!((0..1_000).all(|_| shaper.schedule(&packet(B, A), now) == [now]));
        assert_eq!(shaper.schedule(b"no packet", now), [now]);
    }

    #[test]
    fn packet_counters_are_parsed_from_proc_net_dev() {
        let table = "Inter-|   Receive  |  Transmit\n face |bytes packets errs\n  host: 1 2 0 0 0 0 0 0 3 4 0 0 0 0 0 0\n\
                     worse: 900 95 0 0 0 0 0 0 1000 100 0 0 0 0 0 0\n";
        assert_eq!(parse_counters(table), PacketCounters { received: 100, forwarded: 95 });
        assert_eq!(parse_counters("  host: 1 2"), PacketCounters::default());
    }

    #[test]
    fn packets_are_delayed_by_delay_and_jitter() {
        let now = Instant::now();
        let mut shaper = shaper(Link { delay_us: 20_000, jitter_us: 5_000, ..Link::default() });
        let delay: Vec<Duration> =
            (0..1_000).flat_map(|_| shaper.schedule(&packet(A, B), now)).map(|due| due - now).collect();
        assert!(delay.iter().all(|delay| (15_000..=25_000).contains(&delay.as_micros())));
        assert!(delay.iter().min() < Some(&Duration::from_millis(16)));
        assert!(delay.iter().max() > Some(&Duration::from_millis(24)));
    }

    #[test]
    fn the_rate_limit_is_enforced_and_excess_packets_are_dropped() {
        let now = Instant::now();
        // 1250 bytes take 10 ms.
        let mut shaper = shaper(Link { rate: 1_000_000, ..Link::default() });
        let due: Vec<Instant> = (0..100).flat_map(|_| shaper.schedule(&packet(A, B), now)).collect();
        assert_eq!(due[0] - now, Duration::from_millis(10));
        assert_eq!(due[9] - now, Duration::from_millis(100));
        assert_eq!(due.len(), 51, "the queue holds half a second of packets");
    }
}
