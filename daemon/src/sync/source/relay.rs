//! Stands between a job and the daemon's API while the checkout has placeholders, so that nothing is uploaded, built or
//! tagged on the basis of a file that was not fetched.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::thread;

const CHUNK_BYTES: usize = 256 << 10;

/// Passes data between two sockets in the background. `before_request` runs after data has arrived from the job, and
/// before the daemon gets it.
pub(super) fn start(
    job: UnixStream,
    daemon: UnixStream,
    before_request: impl Fn() + Send + 'static,
) -> io::Result<()> {
    daemon.set_nonblocking(false)?;
    spawn_copy(daemon.try_clone()?, job.try_clone()?, || ())?;
    spawn_copy(job, daemon, before_request)
}

fn spawn_copy(
    mut from: UnixStream,
    mut to: UnixStream,
    before_write: impl Fn() + Send + 'static,
) -> io::Result<()> {
    let copy = move || {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut chunk) {
            before_write();
            if to.write_all(&chunk[..length]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::Builder::new().spawn(copy).map(drop)
}
