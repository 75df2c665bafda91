//! The commands that run in the test containers.

mod inspect;
mod prober;

use super::bench::{monotonic_ns, until};
use nix::libc;
use std::fs::{self, File};
use std::io::{BufRead, Write};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

pub fn main(args: &[String]) -> ExitCode {
    let argv: Vec<&str> = args.iter().map(String::as_str).collect();
    match argv[..] {
        ["exit", code] => return ExitCode::from(code.parse::<u8>().unwrap()),
        ["hang"] => loop {
            std::thread::park();
        },
        ["clock"] => println!("{}", monotonic_ns()),
        ["obey"] => return obey(libc::SIGTERM),
        ["obey", signal] => return obey(signal.parse().unwrap()),
        ["speak"] => speak(),
        ["count", last] => (0..last.parse().unwrap()).for_each(|number: usize| println!("{number}")),
        ["wait-for", path] => {
            until("the file is there", || Path::new(path).exists());
            return ExitCode::from(3);
        }
        ["eat", mebibytes] => drop(eat(mebibytes.parse().unwrap())),
        ["huge-and-wait", count] => {
            println!("{} pages\nmapped", huge_pages(count.parse().unwrap()));
            loop {
                std::thread::park();
            }
        }
        ["threads", count] => threads(count.parse().unwrap()),
        ["burn"] => loop {
            std::hint::spin_loop();
        },
        ["stop-others"] => stop_others(),
        ["owners", number] => inspect::owners(number),
        ["grasp"] => inspect::grasp(),
        ["probe"] => prober::probe(),
        ["profile"] => inspect::profile(),
        ["calls"] => inspect::calls(),
        ["compare"] => inspect::compare(),
        ["who"] => inspect::who(),
        ["mounts"] => inspect::mounts(),
        ["device"] => inspect::device(),
        ["limit", path] => inspect::limit(Path::new(path)),
        ["write", path] => {
            File::create_new(path).unwrap();
        }
        ["fill", path, mebibytes] => println!("{}", inspect::fill(path, mebibytes.parse().unwrap())),
        ["names"] => inspect::names(),
        ["interfaces"] => inspect::interfaces().iter().for_each(|name| println!("{name}")),
        ["abort"] => {
            // Disable core dumps.
            nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_CORE, 0, 0).unwrap();
            // PID 1 ignores external signals that have no handler, but its own `abort` still kills it.
            std::process::abort()
        }
        ["options"] => inspect::options(),
        ["open", ref paths @ ..] => paths.iter().for_each(|path| inspect::open(path)),
        ["orphans"] => return orphans(),
        ["echo"] => return echo(),
        ["gated", gate, "count", last] => {
            until("the gate is open", || Path::new(gate).exists());
            (0..last.parse().unwrap()).for_each(|number: usize| println!("{number}"));
        }
        ["count-and-hang", last] => {
            (0..last.parse().unwrap()).for_each(|number: usize| println!("{number}"));
            loop {
                std::thread::park();
            }
        }
        ["write-and-wait", ref paths @ ..] => {
            paths.iter().for_each(|path| fs::write(path, "from inside").unwrap());
            println!("written");
            loop {
                std::thread::park();
            }
        }
        ["eat-and-wait", mebibytes] => {
            let memory = eat(mebibytes.parse().unwrap());
            println!("eaten");
            loop {
                std::thread::park();
                std::hint::black_box(&memory);
            }
        }
        ["terminal"] => inspect::terminal(),
        ["brood", then] => brood(then),
        ["serve"] => serve(),
        ["network"] => println!("{}", fs::read_link("/proc/self/ns/net").unwrap().display()),
        _ => panic!("{argv:?} is nothing to do"),
    }
    ExitCode::SUCCESS
}

/// Stops every other process in the container as soon as it appears.
fn stop_others() {
    println!("ready");
    loop {
        // SAFETY: a plain signal, to all processes that this one may signal, except itself.
        unsafe { libc::kill(-1, libc::SIGSTOP) };
    }
}

fn obey(signal: i32) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut signals =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::from_raw(signal)).unwrap();
        println!("ready");
        signals.recv().await;
    });
    ExitCode::from(7)
}

fn speak() {
    println!("one");
    eprintln!("wrong");
    println!("two");
    println!("{}", "x".repeat(40_000));
    print!("no newline");
    std::io::stdout().flush().unwrap();
}

/// Starts a child in a new session, then hangs or exits without waiting for it.
#[allow(clippy::zombie_processes, reason = "a bad program leaves its children alone")]
fn brood(then: &str) {
    use std::os::unix::process::CommandExt;
    let mut child = Command::new("/bin/inside");
    child.args(["inside", "hang"]).arg0("brood");
    // SAFETY: a system call that allocates nothing.
    unsafe { child.pre_exec(|| Ok(nix::unistd::setsid().map(drop)?)) };
    child.spawn().unwrap();
    println!("hatched");
    if then == "hang" {
        loop {
            std::thread::park();
        }
    }
}

/// Serves HTTP on loopback port 80, one connection at a time. Some requests deliberately get no response.
fn serve() {
    // SAFETY: an all-zero request is valid, and outlives the call.
    unsafe {
        let socket = libc::socket(libc::AF_INET, libc::SOCK_DGRAM, 0);
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_name[0] = b'l' as libc::c_char;
        request.ifr_name[1] = b'o' as libc::c_char;
        request.ifr_ifru.ifru_flags = (libc::IFF_UP | libc::IFF_RUNNING) as i16;
        assert_eq!(libc::ioctl(socket, libc::SIOCSIFFLAGS, &raw const request), 0);
    }
    let listener = std::net::TcpListener::bind("127.0.0.1:80").unwrap();
    println!("serving");
    let mut hanging = Vec::new();
    for stream in listener.incoming() {
        let mut stream = stream.unwrap();
        let mut line = String::new();
        std::io::BufReader::new(&stream).read_line(&mut line).unwrap();
        let requested = line.trim_end().trim_end_matches(" HTTP/1.1");
        let response = match requested.rsplit('/').next().unwrap() {
            "broken" => "HTTP/1.1 500 Oh\r\ncontent-length: 0\r\n\r\n".to_owned(),
            "moved" => "HTTP/1.1 302 There\r\ncontent-length: 0\r\n\r\n".to_owned(),
            "nonsense" => "what?\r\n\r\n".to_owned(),
            "hang" => {
                hanging.push(stream);
                continue;
            }
            _ => format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{requested}"),
        };
        // A probe of the port has closed the connection already.
        let _ = stream.write_all(response.as_bytes());
    }
}

fn eat(mebibytes: usize) -> Vec<u8> {
    let mut memory = vec![0_u8; mebibytes << 20];
    memory.iter_mut().step_by(4096).for_each(|byte| *byte = 1);
    std::hint::black_box(&memory);
    memory
}

/// Orphans a child, and prints what happens to it. Exits with code 7 on SIGTERM.
fn orphans() -> ExitCode {
    let mut child = Command::new("/bin/inside");
    // The child of `brood` outlives it, and is reparented to PID 1.
    child.args(["inside", "brood", "leave"]).stdout(Stdio::null());
    assert!(child.status().unwrap().success());
    let parent = fs::read_to_string("/proc/1/comm").unwrap();
    let processes = || {
        let entries = fs::read_dir("/proc").unwrap().filter_map(|entry| {
            let name = entry.ok()?.file_name().into_string().ok()?;
            name.parse::<i32>().ok()
        });
        entries.collect::<Vec<_>>()
    };
    let own = [1, std::process::id() as i32];
    for pid in processes().into_iter().filter(|pid| !own.contains(pid)) {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL).unwrap();
    }
    until("the orphan is gone", || processes().into_iter().all(|pid| own.contains(&pid)));
    assert_eq!(std::os::unix::process::parent_id(), 1);
    println!("my parent is {}, none is dead", parent.trim());
    obey(libc::SIGTERM)
}

fn echo() -> ExitCode {
    println!("ready");
    for line in std::io::stdin().lines() {
        println!("got {}", line.unwrap());
    }
    println!("end");
    ExitCode::from(5)
}

fn threads(count: usize) {
    let begin = |_| std::thread::Builder::new().stack_size(65_536).spawn(std::thread::park).is_ok();
    println!("{}", (0..count).map(begin).filter(|begun| *begun).count());
}

/// Maps and touches 2 MB pages until a mapping fails. Returns the number of pages.
fn huge_pages(pages_max: usize) -> usize {
    const BYTES: usize = 2 << 20;
    let page = || {
        let read_write = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        let flags = flags | libc::MAP_HUGETLB | libc::MAP_HUGE_2MB;
        // SAFETY: the kernel chooses a free address.
        let at = unsafe { libc::mmap(std::ptr::null_mut(), BYTES, read_write, flags, -1, 0) };
        if at == libc::MAP_FAILED {
            return false;
        }
        // SAFETY: the page was just mapped for writing.
        unsafe { at.cast::<u8>().write_volatile(1) };
        true
    };
    (0..pages_max).take_while(|_| page()).count()
}
