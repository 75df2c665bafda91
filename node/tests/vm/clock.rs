//! A machine that boots with its clock hours ahead, as happens with an RTC in local time until NTP corrects it.

use crate::power::{self, rswarm};
use rswarm_chaos::vm::clock;
use rswarm_formats::short::parse_time_ms;
use std::error::Error;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The subcommand of this test binary that runs in the guest.
pub const GUEST_COMMAND: &str = "start-with-a-wrong-clock";
const AHEAD_SECS: i64 = 6 * 3600;
/// Timestamps must be right within this time after the correction. An emulated CPU is slow.
const CORRECTION_TIMEOUT: Duration = Duration::from_secs(60);

pub fn ahead() -> Result<(), String> {
    super::run_in_guest(GUEST_COMMAND)
}

/// The command that runs inside the machine.
pub fn guest_main() -> Result<(), Box<dyn Error>> {
    let options = ["--name", "web", "--network", "host", "--update-progress-deadline", "200s"];
    clock::step(AHEAD_SECS, false)?;
    power::init_cluster()?;
    rswarm(&[&["service", "create"][..], &options, &["rswarm/demo"]].concat())?;
    clock::step(-AHEAD_SECS, true)?;
    let deadline = Instant::now() + CORRECTION_TIMEOUT;
    while !is_past("{{json .CreatedAt}}")? {
        if Instant::now() > deadline {
            return Err("the service's creation time is still in the future".into());
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    // New timestamps are correct too, and node heartbeats still arrive.
    rswarm(&["service", "update", "--force", "web"])?;
    if is_past("{{json .UpdatedAt}}")? { Ok(()) } else { Err("the service was changed in the future".into()) }
}

/// Whether a timestamp of the service is in the past.
fn is_past(template: &str) -> Result<bool, Box<dyn Error>> {
    let time = rswarm(&["service", "inspect", "--format", template, "web"])?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    println!("at {now}: {template} is {}", time.trim());
    Ok(parse_time_ms(time.trim().trim_matches('"'), 0)? / 1000 <= now)
}
