//! A machine whose clock is hours ahead when it starts, as clocks that keep local time are, until a time server has
//! answered.

use crate::power::{self, rswarm};
use rswarm_chaos::vm::clock;
use rswarm_formats::short::parse_moment;
use std::error::Error;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The name of this program's command inside the machine.
pub const INSIDE: &str = "start-with-a-wrong-clock";
const AHEAD_SECS: i64 = 6 * 3600;
/// Timestamps must be right within this time after the correction. An emulated CPU is slow.
const SOON: Duration = Duration::from_secs(60);

pub fn ahead() -> Result<(), String> {
    super::tell(INSIDE)
}

/// The command that runs inside the machine.
pub fn inside() -> Result<(), Box<dyn Error>> {
    let options = ["--name", "web", "--network", "host", "--update-progress-deadline", "200s"];
    clock::step(AHEAD_SECS, false)?;
    power::begin()?;
    rswarm(&[&["service", "create"][..], &options, &["rswarm/demo"]].concat())?;
    clock::step(-AHEAD_SECS, true)?;
    let deadline = Instant::now() + SOON;
    while !is_past("{{json .CreatedAt}}")? {
        if Instant::now() > deadline {
            return Err("the service was still made in the future".into());
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    // New times are right, too, and the nodes are heard.
    rswarm(&["service", "update", "--force", "web"])?;
    if is_past("{{json .UpdatedAt}}")? { Ok(()) } else { Err("the service was changed in the future".into()) }
}

/// Whether a time of the service has come.
fn is_past(template: &str) -> Result<bool, Box<dyn Error>> {
    let time = rswarm(&["service", "inspect", "--format", template, "web"])?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    println!("at {now}: {template} is {}", time.trim());
    Ok(parse_moment(time.trim().trim_matches('"'), 0)? / 1000 <= now)
}
