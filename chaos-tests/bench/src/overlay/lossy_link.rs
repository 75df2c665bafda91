//! A link with packet loss or delay. Many kernels lack netem, so a thread forwards between two TUN devices, using
//! the same shaper as a lab's links. It forwards packets one at a time, and is slower than a veth.

use super::topology::{LINK_MTU, Machine};
use anyhow::{Context, Result};
use rswarm_chaos::lab::{Link, Shaper};
use rswarm_netoverlay::device::tun::{self, VNET_HEADER_LEN};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::io::{PipeReader, PipeWriter};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::time::Instant;

const DEVICE: &str = "w0";
/// The maximum number of packets read from one end per iteration.
const READ_BATCH_MAX: usize = 64;

/// An emulated link, which carries packets until this value is dropped.
pub struct LossyLink {
    _alive: PipeWriter,
}

impl LossyLink {
    /// Joins two machines, which get these addresses. Both directions have the faults of `link`, except jitter.
    pub fn connect(machines: &[Machine; 2], [first, second]: [Ipv4Addr; 2], link: Link) -> Result<Self> {
        let endpoints = [create_tun(&machines[0], first)?, create_tun(&machines[1], second)?];
        let shaper = Shaper::new([((first, second), link), ((second, first), link)].into());
        let (dropped, _alive) = std::io::pipe().context("cannot create a pipe")?;
        std::thread::spawn(move || {
            if let Err(error) = forward(&endpoints, shaper, &dropped) {
                tracing::warn!(%error, "the emulated link failed");
            }
        });
        Ok(Self { _alive })
    }
}

fn create_tun(machine: &Machine, address: Ipv4Addr) -> Result<OwnedFd> {
    let options = tun::Options { persist: false, offload: false, ..tun::Options::default() };
    let end = tun::open(&machine.netns, DEVICE, options)?.pop().context("the TUN device has no queue")?;
    machine.with_links(async move |links| {
        links.ensure_mtu(DEVICE, LINK_MTU).await?;
        links.ensure_address(DEVICE, address.into(), 24).await?;
        Ok(links.set_up(DEVICE).await?)
    })?;
    Ok(end)
}

fn forward(endpoints: &[OwnedFd; 2], mut shaper: Shaper, dropped: &PipeReader) -> rustix::io::Result<()> {
    // All packets take equally long, so they are due in the order in which they came.
    let mut waiting = VecDeque::<(Instant, &OwnedFd, Vec<u8>)>::new();
    let mut buffer = [0; VNET_HEADER_LEN + LINK_MTU as usize];
    loop {
        let now = Instant::now();
        while let Some((_, to, packet)) = waiting.pop_front_if(|(due, ..)| *due <= now) {
            // A packet that the kernel does not take is lost, as on any link.
            let _ = rustix::io::write(to, &packet);
        }
        let timeout = waiting.front().map(|(due, ..)| due.saturating_duration_since(Instant::now()));
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        let [first, second] = endpoints.each_ref().map(|end| PollFd::new(end, PollFlags::IN));
        let mut ready = [first, second, PollFd::new(dropped, PollFlags::IN)];
        match poll(&mut ready, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
        if !ready[2].revents().is_empty() {
            return Ok(());
        }
        for (from, to) in [(&endpoints[0], &endpoints[1]), (&endpoints[1], &endpoints[0])] {
            for _ in 0..READ_BATCH_MAX {
                let Ok(length) = rustix::io::read(from, &mut buffer) else { break };
                let packet = &buffer[..length];
                let times =
                    shaper.schedule(packet.get(VNET_HEADER_LEN..).unwrap_or_default(), Instant::now());
                waiting.extend(times.into_iter().map(|due| (due, to, packet.to_vec())));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::flow::Endpoints;
    use super::*;
    use std::time::Duration;

    #[test]
    fn both_directions_are_delayed() {
        let (Ok(one), Ok(two)) = (Machine::new(), Machine::new()) else {
            return rswarm_testing::skip!("no network namespaces");
        };
        let addresses = [1, 2].map(|last| Ipv4Addr::new(172, 30, 0, last));
        let endpoints = Endpoints { from: one.netns.clone(), to: two.netns.clone(), address: addresses[1] };
        let link = Link { delay_us: 5_000, ..Link::default() };
        let machines = [one, two];
        let _link = LossyLink::connect(&machines, addresses, link).unwrap();
        let trips = endpoints.round_trips(Duration::from_millis(50)).unwrap();
        assert!(!trips.is_empty() && trips.iter().all(|us| *us >= 10_000.0), "{trips:?}");
    }
}
