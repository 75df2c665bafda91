//! Creates services on a manager, each after the previous one was acknowledged, and cuts the machine's power
//! with its page cache, again and again with the same disk. There is only one manager, so that no other could
//! have kept what it lost. Each boot also builds an image just before, which must be intact in the next.

use rswarm_netoverlay::device::link::Links;
use rswarm_netoverlay::device::netns::Netns;
use std::collections::BTreeSet;
use std::error::Error;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The subcommand of this test binary that runs in the guest.
pub const GUEST_COMMAND: &str = "write-until-the-power-is-cut";
/// The numbers of writes after which the power is cut: soon after the log has begun, and later.
const WRITES_BEFORE_CUT: [usize; 2] = [3, 50];
const ACKNOWLEDGED: &str = "acknowledged: ";
const FOUND: &str = "found: ";
const ALL_FOUND: &str = "that is all";
/// The address on the machine's loopback device, which is its only one.
const ADDRESS: [u8; 4] = [192, 0, 2, 1];
const WRITERS: u64 = 4;
/// How long a manager may take to lead again.
const LEADER_TIMEOUT: Duration = Duration::from_secs(120);

pub fn cut() -> Result<(), String> {
    let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
    let disk = scratch.path().join("disk");
    if !rswarm_chaos::vm::disk::format(&disk, 1 << 30, false).map_err(super::format_error)? {
        rswarm_testing::skip_missing_program!("mke2fs is not installed (Debian's package is e2fsprogs)");
        return Ok(());
    }
    let mut machine = super::machine(&["/bin/story", GUEST_COMMAND])?;
    machine.programs.push((super::test_binary()?, "story".into()));
    machine.disk = Some(disk);
    let mut acknowledged = BTreeSet::new();
    for (boot, cut_after) in WRITES_BEFORE_CUT.into_iter().map(Some).chain([None]).enumerate() {
        let mut found = BTreeSet::new();
        let mut written = 0;
        let result = machine.run_until(super::TIMEOUT, |line| {
            if let Some(name) = line.strip_prefix(FOUND) {
                found.insert(name.to_owned());
            } else if let Some(name) = line.strip_prefix(ACKNOWLEDGED) {
                acknowledged.insert(name.to_owned());
                written += 1;
            } else {
                println!("  {line}");
            }
            match (line == ALL_FOUND, cut_after) {
                (true, None) => ControlFlow::Break(()),
                (_, Some(number)) if written >= number => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        });
        if let Some(result) = result.map_err(super::format_error)? {
            return Err(format!("in boot {boot} the guest exited with {}", result.code));
        }
        println!("  boot {boot}: {} found, {written} written, power cut", found.len());
        // Services of this boot have not been looked for yet.
        let before: BTreeSet<String> =
            acknowledged.iter().filter(|name| boot_of(name) < boot).cloned().collect();
        let lost: Vec<&String> = before.difference(&found).collect();
        if !lost.is_empty() {
            return Err(format!("acknowledged before boot {boot}, and lost: {lost:?}"));
        }
    }
    Ok(())
}

fn name(boot: usize, number: u64) -> String {
    format!("l{boot}-{number}")
}

fn boot_of(name: &str) -> usize {
    let boot = name.strip_prefix('l').and_then(|name| name.split('-').next()?.parse().ok());
    boot.unwrap_or(usize::MAX)
}

/// Sets the machine's address, and creates a cluster on it.
pub fn init_cluster() -> Result<(), Box<dyn Error>> {
    assign_address()?;
    rswarm(&["init", "--advertise-addr", &std::net::Ipv4Addr::from(ADDRESS).to_string()]).map(drop)
}

fn assign_address() -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        Links::open(&Netns::current()?)?.ensure_address("lo", std::net::IpAddr::from(ADDRESS), 32).await
    })?;
    Ok(())
}

/// The command that runs inside the machine.
pub fn guest_main() -> Result<(), Box<dyn Error>> {
    // The number of this boot is stored beside the daemon's files, and synced before it is used.
    let counter = Path::new("/var/lib/life");
    let boot: usize = std::fs::read_to_string(counter).map_or(Ok(0), |boot| boot.parse())?;
    std::fs::write(counter, (boot + 1).to_string())?;
    std::fs::File::open(counter)?.sync_all()?;
    std::fs::File::open("/var/lib")?.sync_all()?;
    if boot == 0 {
        init_cluster()?;
    } else {
        assign_address()?;
        // The daemon keeps running after this program has exited.
        Command::new("rswarm").arg("daemon").stdin(Stdio::null()).spawn()?;
    }
    for name in services()?.lines() {
        println!("{FOUND}{name}");
    }
    boot.checked_sub(1).map_or(Ok(()), check_image)?;
    println!("{ALL_FOUND}");
    build_image(boot)?;
    let next = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| {
                loop {
                    let name = name(boot, next.fetch_add(1, Ordering::Relaxed));
                    let args =
                        ["service", "create", "--detach", "--name", &name, "--replicas", "0", "rswarm/demo"];
                    match rswarm(&args) {
                        Ok(_) => println!("{ACKNOWLEDGED}{name}"),
                        Err(error) => println!("{name} was not created: {error}"),
                    }
                }
            });
        }
    });
    Ok(())
}

fn image_content(boot: usize) -> String {
    format!("built in boot {boot}\n").repeat(5000)
}

/// Builds and tags the image of a boot, and returns its reference.
fn build_image(boot: usize) -> Result<String, Box<dyn Error>> {
    std::fs::create_dir_all("/tmp/context")?;
    std::fs::write("/tmp/context/file", image_content(boot))?;
    std::fs::write("/tmp/context/Dockerfile", "FROM rswarm/demo\nCOPY file /")?;
    rswarm(&["build", "-t", &format!("built:{boot}"), "/tmp/context"])
}

/// Checks the tag, the unpacked layer and the blobs of an earlier boot's image.
fn check_image(boot: usize) -> Result<(), Box<dyn Error>> {
    let image = format!("built:{boot}");
    let service = format!("built-{boot}");
    rswarm(&["image", "save", "--output", "/tmp/image.tar", &image])?;
    let flags = ["--network", "host", "--update-progress-deadline", "200s"];
    rswarm(&[&["service", "create", "--name", &service], &flags[..], &[&image]].concat())?;
    rswarm(&["cp", &format!("{service}:/file"), "/tmp/file"])?;
    rswarm(&["service", "rm", &service])?;
    if std::fs::read_to_string("/tmp/file")? != image_content(boot) {
        return Err(format!("the file in {image} is damaged").into());
    }
    // Loading verifies the digests.
    rswarm(&["image", "load", "--input", "/tmp/image.tar"]).map(drop)
}

/// The names of all services, as soon as the manager leads.
fn services() -> Result<String, Box<dyn Error>> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        match rswarm(&["service", "ls", "--format", "{{.Name}}"]) {
            Ok(names) => return Ok(names),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// The standard output of a command.
pub fn rswarm(args: &[&str]) -> Result<String, Box<dyn Error>> {
    let output = Command::new("rswarm").args(args).stdin(Stdio::null()).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(format!("`rswarm {}`: {}", args.join(" "), stderr.trim()).into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
