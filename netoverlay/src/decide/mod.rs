//! The overlay's sans-IO logic: packet routing, segmentation and coalescing, backend selection and name resolution.
//! No sockets, clocks or threads.

pub mod balance;
pub mod connect_retry;
pub mod connection;
pub mod datagram;
pub mod draining;
pub mod exited_tasks;
pub mod fast;
pub mod flows;
pub mod forward;
pub mod liveness;
pub mod names;
pub mod packet_filter;
pub mod path_health;
pub mod policy;
pub mod primary_addresses;
pub mod proxy;
pub mod released_addresses;
pub mod replay;
pub mod segment;
pub mod too_big;

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    /// Clippy's `disallowed-methods` applies to whole crates, so this test is the fence around this module.
    #[test]
    fn decisions_use_no_io_clocks_or_threads() {
        let forbidden = "Instant::now .elapsed() SystemTime tokio quinn rustix nix:: libc:: socket2 UdpSocket \
                         TcpStream TcpListener fs:: thread:: process:: Mutex crate::peer crate::device";
        let mut pending = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src/decide")];
        let mut checked = 0;
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else if !path.ends_with("tests.rs") {
                let source = fs::read_to_string(&path).unwrap();
                let code = source.lines().take_while(|line| *line != "#[cfg(test)]");
                for line in code.filter(|line| !line.trim_start().starts_with("//")) {
                    let found = forbidden.split_whitespace().find(|name| line.contains(name));
                    assert_eq!(found, None, "{}: {line}", path.display());
                }
                checked += 1;
            }
        }
        assert!(checked > 10);
    }
}
